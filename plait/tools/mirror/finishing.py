"""Answers `plait mirror finish`: cuts over if a `QuietPeriod` finds no objection, and otherwise refuses.

A request can name the queues and topics of several mirrors, which finish either all of them or none. So a mirror
that has no objection first only approves the request, and finishes once the others have approved too.

A `Task` is the work on one queue or topic. `task.run` is the ID under which this mirror has claimed the name in
Plait, or empty if it has not. Plait keeps a record of each mirrored name (`context.mirrored`), and a request
arrives as a field of these records.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from plait.tools.mirror.cluster import in_parts
from plait.tools.mirror.context import matches
from plait.tools.mirror.grouping import group_by_text
from plait.tools.mirror.link import Link, Task
from plait.tools.mirror.protocols import tell_of_other_names
from plait.tools.mirror.quiet_period import Objections, QuietPeriod
from plait.wire.mirror.operations import Approve, Finish, Update
from plait.wire.mirror.registry import TEXT_CHARACTERS_MAX, FinishRequest, RefuseFinish

REASONS_SHOWN = 3


@dataclass
class _Watch:
    """A request that this mirror has yet to answer."""

    request: FinishRequest
    period: QuietPeriod
    is_approved: bool = False


class Finisher:
    def __init__(self, link: Link, tasks: dict[str, Task], discover: Callable[[], list[Task]]) -> None:
        """`discover` adds the source's new names to `tasks`, and returns the skipped ones."""
        self._link = link
        self._context = link.context
        self._tasks = tasks
        self._discover = discover
        self._watch: _Watch | None = None

    def finish(self, tasks: list[Task]) -> None:
        """Stop copying the tasks, and have Plait mark them as finished, which opens topics to publishers."""
        self._link.before_finish([task for task in tasks if task.run and task.is_active])
        tasks = [task for task in tasks if task.run and not task.is_finished and not task.has_expired]
        for task in tasks:
            self._link.stop(task)
        for part in in_parts(tasks):
            self._context.plait.run(Finish({task.key: task.epoch for task in part}))
            for task in part:
                task.is_finished = True
        tell_of_other_names(self._context)

    def finish_with_proof(self, tasks: list[Task]) -> None:
        """Finish tasks to which there is no objection, and record that for a later `verify`."""
        for part in in_parts([task.key for task in tasks if task.run]):
            self._context.plait.run(Approve(part, self._context.run))
        self.finish(tasks)

    def finish_by_force(self, tasks: list[Task], objections: Objections) -> None:
        for reason in _describe(objections):
            self._context.notice(f"finishing by force, although {reason}")
        self.finish(tasks)

    def step(self) -> None:
        """Begin the quiet period of a new request, or decide on the current request."""
        requests = self._requests()
        watch = self._watch
        if not requests:
            self._watch = None
        elif watch is None or watch.request not in requests:
            request, tasks = requests.popitem()
            self._watch = self._begin(request, tasks)
        elif not watch.is_approved or self._others_have_approved(watch):
            # After an approval, this decides again, because the source may have changed in the meantime.
            objections = watch.period.decide()
            if objections is not None:
                self._answer(watch, objections)

    def _requests(self) -> dict[FinishRequest, list[Task]]:
        """Return the requests that this mirror has yet to answer, each with the tasks that it names."""
        requests: dict[FinishRequest, list[Task]] = {}
        for task in self._tasks.values():
            record = self._context.mirrored.get(task.key)
            if record is None or record.run != task.run or task.is_finished:  # not claimed by this mirror, or done
                continue
            if record.request and not record.refusal:
                requests.setdefault(record.request, []).append(task)
        return requests

    def _begin(self, request: FinishRequest, tasks: list[Task]) -> _Watch | None:
        """Start the quiet period of a request. Return None if the request is incomplete, or is refused at once."""
        arrived_count = sum(1 for record in self._context.mirrored.values() if record.request == request)
        if arrived_count < request.names:  # the number of names in the whole request
            return None  # a large request arrives in parts, and some are still missing
        tasks = list(dict.fromkeys([*tasks, *self._covered_by(request)]))
        problems = {task: [task.problem] for task in tasks if task.problem}
        if problems and not request.force:
            self._refuse(request, tasks, problems)
            return None
        quiet_s = request.quiet_ms / 1_000
        in_scope = partial(self._covered_by, request)
        period = QuietPeriod(self._link, tasks, in_scope, quiet_s, request.force, is_all_or_none=True)
        return _Watch(request, period)

    def _covered_by(self, request: FinishRequest) -> list[Task]:
        """Return the source's current names that the request's patterns cover, even if it did not name them."""
        skipped = self._discover()  # find the topics and partitions that were added just now
        covered = []
        for task in [*self._tasks.values(), *skipped]:
            is_covered = any(matches(task.key, pattern) for pattern in request.patterns)
            is_unclaimed = not task.run  # a task that is skipped, or failed before its claim, can object too
            if is_covered and (task.is_active or is_unclaimed):
                covered.append(task)
        return covered

    def _answer(self, watch: _Watch, objections: Objections) -> None:
        tasks = watch.period.tasks
        if watch.request.force:
            self.finish_by_force(tasks, objections)
        elif objections:
            self._refuse(watch.request, tasks, objections)
        elif not watch.is_approved and self._other_names(watch) and self._approve(watch):
            watch.is_approved = True
            return
        else:
            self.finish_with_proof(tasks)
        self._watch = None

    def _approve(self, watch: _Watch) -> bool:
        """Approve a request. Return False if the cluster is too old for that."""
        keys = [task.key for task in watch.period.tasks if task.run]
        results = [self._context.plait.run(Approve(part, watch.request.id)) for part in in_parts(keys)]
        return all(results)

    def _other_names(self, watch: _Watch) -> list[str]:
        """Return the request's unfinished names that other mirrors copy."""
        own = {task.key for task in watch.period.tasks if task.run}
        return [
            record.name
            for record in self._context.mirrored.values()
            if record.request == watch.request and record.stage == "following" and record.name not in own
        ]

    def _others_have_approved(self, watch: _Watch) -> bool:
        context = self._context
        return all(
            context.approvals.get(name) == watch.request.id and not context.mirrored[name].refusal
            for name in self._other_names(watch)
        )

    def _refuse(self, request: FinishRequest, tasks: list[Task], objections: Objections) -> None:
        reasons = _describe(objections)
        for reason in reasons:  # the answer has room for only a few
            self._context.notice(f"not finishing, because of {reason}")
        text = "; ".join(reasons[:REASONS_SHOWN])
        if len(reasons) > REASONS_SHOWN:
            text += f"; and {len(reasons) - REASONS_SHOWN:,} more, which the mirror has printed"
        for keys in in_parts([task.key for task in tasks if task.run]):
            self._context.plait.run(Update(RefuseFinish(keys, request.id, text[:TEXT_CHARACTERS_MAX])))


def _describe(objections: Objections) -> list[str]:
    return group_by_text({task.name: reasons for task, reasons in objections.items()})
