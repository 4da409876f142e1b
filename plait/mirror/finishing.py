"""Decides whether a running mirror may cut over, when `plait mirror finish` asks it to.

The mirror measures the source, waits for a quiet period, copies the consumer groups one last time, and measures
again. Unless it is forced, the request succeeds only if nothing is left to copy and the source has not changed
between the two measurements. A request can name the queues and topics of several mirrors. Each mirror finishes
either all of those that it copies, or none.

A `Task` is the work on one queue or topic, and a `Level` is a measurement of it. `task.run` is the ID under which
this mirror has claimed the name in Plait, or empty if it has not. Plait keeps a record of each mirrored name
(`context.mirrored`), and a request arrives as a field of these records.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass

from plait.mirror.cluster import in_parts
from plait.mirror.context import matches
from plait.mirror.link import Level, Link, Task
from plait.mirror_protocol.operations import Finish, Update
from plait.mirror_protocol.registry import TEXT_CHARACTERS_MAX, FinishRequest, RefuseFinish
from plait.wire.plural import plural

PERIODS_MAX = 2
"""How many quiet periods to try. The first may still see the last messages of producers that have just stopped."""
REASONS_SHOWN = 3


@dataclass
class _Watch:
    """A request in its quiet period. `before` holds the measurements from the start of that period."""

    request: FinishRequest
    tasks: list[Task]
    before: dict[Task, Level]
    began_s: float
    periods: int = 1


class Finisher:
    def __init__(self, link: Link, tasks: dict[str, Task], discover: Callable[[], None]) -> None:
        self._link = link
        self._context = link.context
        self._tasks = tasks
        self._discover = discover
        self._watch: _Watch | None = None

    def finish(self, tasks: list[Task]) -> None:
        """Stop copying the tasks, and have Plait mark them as finished, which opens topics to publishers."""
        tasks = [task for task in tasks if not task.is_finished]
        for task in tasks:
            if task.is_active:
                self._link.before_finish(task)
            self._link.stop(task)
        for part in in_parts([task for task in tasks if task.run]):
            self._context.plait.run(Finish({task.key: task.epoch for task in part}))
            for task in part:
                task.is_finished = True

    def step(self) -> None:
        """Begin the quiet period of a new request, or decide on the request whose period is over."""
        requests = self._requests()
        watch = self._watch
        if not requests:
            self._watch = None
        elif watch is None or watch.request not in requests:
            request, tasks = requests.popitem()
            self._watch = self._begin(request, tasks)
        elif watch.request.force or time.monotonic() - watch.began_s >= watch.request.quiet_ms / 1_000:
            self._watch = None
            self._decide(watch)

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
        self._discover()  # find the topics and partitions that were added just now
        # Add the tasks that the request's patterns cover, but that it could not name.
        for task in self._tasks.values():
            is_covered = any(matches(task.key, pattern) for pattern in request.patterns)
            is_unclaimed = not task.run  # a task that failed before its claim must block the request too
            if is_covered and (task.is_active or is_unclaimed):
                tasks.append(task)
        tasks = list(dict.fromkeys(tasks))
        problems = [f"{task.name}: {task.problem}" for task in tasks if task.problem]
        if problems and not request.force:
            self._refuse(request, tasks, problems)
            return None
        return _Watch(request, tasks, self._measure(tasks), time.monotonic())

    def _measure(self, tasks: list[Task]) -> dict[Task, Level]:
        return self._link.measure([task for task in tasks if task.is_active], with_readers=True)

    def _decide(self, watch: _Watch) -> None:
        """At the end of a quiet period, finish the tasks, wait for another period, or refuse the request."""
        self._link.sync([task for task in watch.tasks if task.is_active], is_last=True)
        after = self._measure(watch.tasks)
        reasons = []
        for task in watch.tasks:
            if task.is_finished:  # another request has forced it
                continue
            reason = task.problem or _objection(watch.before[task], after[task])
            if reason:
                reasons.append(f"{task.name}: {reason}")
        if watch.request.force:
            for reason in reasons:
                self._context.notice(f"finishing by force, although {reason}")
            self.finish(watch.tasks)
            return
        if reasons:
            if watch.periods < PERIODS_MAX:
                self._watch = _Watch(watch.request, watch.tasks, after, time.monotonic(), watch.periods + 1)
            else:
                self._refuse(watch.request, watch.tasks, reasons)
            return
        # A slow, last check for messages that the lag omits, such as other consumers' unacknowledged ones.
        hidden = [f"{task.name}: {cause}" for task, cause in self._link.find_hidden(watch.tasks).items()]
        if hidden:
            self._refuse(watch.request, watch.tasks, hidden)
        else:
            self.finish(watch.tasks)

    def _refuse(self, request: FinishRequest, tasks: list[Task], reasons: list[str]) -> None:
        text = "; ".join(reasons[:REASONS_SHOWN])
        if len(reasons) > REASONS_SHOWN:
            text += f"; and {len(reasons) - REASONS_SHOWN:,} more"
        for keys in in_parts([task.key for task in tasks if task.run]):
            self._context.plait.run(Update(RefuseFinish(keys, request.id, text[:TEXT_CHARACTERS_MAX])))


def _objection(before: Level, after: Level) -> str:
    """Return why the measurements around a quiet period forbid finishing, or "" if they allow it."""
    if after.readers:  # a text that describes the source's remaining consumers
        return after.readers
    if after.ends != before.ends:
        return "the source is still written to"
    if after.lag:
        return f"the mirror lags by {plural(after.lag, 'message')} {after.lag_cause}".strip()
    if after.reader_state != before.reader_state:
        return "a consumer is still at work at the source"
    return ""
