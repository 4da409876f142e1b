"""Runs a mirror: finds names, claims and copies them, and finishes them on request.

It keeps no state that matters. After a transient error it connects again, and continues from what the target has.

A *name* is a queue, topic or stream, and a *run* is the ID of one connection of the mirror. To *claim* a name, the
mirror writes its run to the catalogue. That fences other mirrors. *Finishing* is the cutover that ends the copy.

A `Link` does the work of one protocol, and a `Task` is the work on one name. `task.run` is empty until the name is
claimed. `link.guard(task)` catches a permanent error and stores it in `task.problem`, which stops only that task.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, replace

from plait.tools.mirror import admission
from plait.tools.mirror.cluster import PlaitCluster, in_parts
from plait.tools.mirror.context import Context, Job
from plait.tools.mirror.finishing import Finisher
from plait.tools.mirror.link import TAKEN_OVER, Item, Link, MirrorError, Task
from plait.tools.mirror.progress import Progress
from plait.tools.mirror.protocols import first_survey, open_link, survey
from plait.tools.mirror.quiet_period import QuietPeriod
from plait.tools.mirror.reporter import STOPPED, Reporter
from plait.wire.errors import NotFound, PlaitError
from plait.wire.mirror.operations import ClaimName, PartitionStatus
from plait.wire.mirror.registry import Claim

RETRY_S = 1.0
CHORE_SHARE = 0.1
"""The largest fraction of the time that one periodic step may take."""
START_NAMES = 100
"""How many names are claimed and started together."""
ONCE_QUIET_S = 0.5
"""For how long the source must not change before --once finishes."""
ONCE_FAILING_S = 60.0
"""For how long --once connects again, while it copies nothing."""
COPY_OUTLIVES_SOURCE = (
    "it was deleted in Plait, and the other broker would deliver its records again; "
    "delete it there too, and restart the mirror"
)


def run_mirror(job: Job, plait: PlaitCluster, reporter: Reporter) -> None:
    """Return once every name is finished or has failed. The outcomes are in `reporter.tasks`."""
    has_connected = False
    progress: dict[Task, Progress] = {}
    failures = _Failures()
    while True:
        try:
            context = Context(job, plait, reporter.notice)
            if _is_all_finished(context, list(reporter.tasks.values())):
                return
            with open_link(context) as link:
                items = survey(link) if has_connected else first_survey(link)
                has_connected = True
                reporter.context = context
                reporter.outage = ""
                _Run(link, reporter, progress).serve(items)
                return
        except PlaitError as error:
            failing_s = failures.add(copied=sum(task.copied for task in reporter.tasks.values()))
            gives_up = job.once and failing_s > ONCE_FAILING_S
            if gives_up or not (error.retriable and has_connected):
                reporter.outage = f"{STOPPED}: {error.message}"
                raise
            reporter.outage = f"reconnecting: {error.message}"
            time.sleep(RETRY_S)


def _is_all_finished(context: Context, tasks: list[Task]) -> bool:
    """Mark the tasks that were finished by force during an outage. Return whether all tasks have ended."""
    for task in tasks:
        record = context.mirrored.get(task.key)
        if record is not None and record.run == task.run and record.stage == "finished":
            task.is_finished = True
    return bool(tasks) and all(task.has_ended for task in tasks)


@dataclass
class _Failures:
    """The transient errors since a message was last copied."""

    copied: int = -1
    since_s: float = 0.0

    def add(self, copied: int) -> float:
        """Return the seconds since the first of them."""
        if copied != self.copied:
            self.copied = copied
            self.since_s = time.monotonic()
        return time.monotonic() - self.since_s


@dataclass
class _Chore:
    """A periodic step. A slow one runs less often, so that it takes at most `share` of the time."""

    work: Callable[[], object]
    interval_s: float
    share: float = CHORE_SHARE
    due_s: float = 0.0

    def run_if_due(self) -> None:
        began_s = time.monotonic()
        if began_s >= self.due_s:
            self.work()
            took_s = time.monotonic() - began_s
            self.due_s = began_s + max(self.interval_s, took_s / self.share)


class _Run:
    """The work during one connection."""

    def __init__(self, link: Link, reporter: Reporter, progress: dict[Task, Progress]) -> None:
        self._link = link
        self._context = link.context
        self._job = link.context.job
        self._tasks = reporter.tasks
        self._progress = progress
        self._skipped: list[Task] = []
        """The names in scope that are not mirrored, as of the last survey."""
        self._last_period: QuietPeriod | None = None
        """For --once, after all is copied."""
        self._has_looked_again = False
        self._started: dict[Task, None] = {}
        """The tasks that the link is copying, as an ordered set."""
        self._version = -1
        """The version of the catalogue that the tasks have followed."""
        self._finisher = Finisher(link, self._tasks, self._discover)

    def serve(self, items: list[Item]) -> None:
        self._follow_catalogue()
        self._adopt(items)
        chores = [
            _Chore(self._measure, interval_s=0.25 if self._job.once else 1.0),
            _Chore(self._sync, interval_s=1.0),
            _Chore(self._answer_requests, interval_s=0.25, share=1.0),
        ]
        if not self._job.once:
            chores.append(_Chore(self._discover, interval_s=5.0))
        if not items and not self._tasks:
            nothing = f"{self._context.source.url} has nothing to mirror"
            if self._job.once:
                raise NotFound(f"{nothing}; check the URL")
            self._context.notice(f"{nothing} yet")
        skips_all = bool(items) and not self._tasks
        if skips_all and self._job.once:
            self._finish_once()
        while self._active() or self._awaits_tasks(skips_all) or self._last_period:
            self._context.turn_began_s = time.monotonic()
            self._link.copy()
            for chore in chores:
                chore.run_if_due()

    def _awaits_tasks(self, skips_all: bool) -> bool:
        """Return whether to wait for the source's first name, or for one that is offline."""
        if self._job.once:
            return False
        has_offline = any(task.is_offline and not task.is_finished for task in self._tasks.values())
        return has_offline or not (self._tasks or skips_all)

    def _active(self) -> list[Task]:
        """Stop the tasks that have ended, and return the others."""
        for task in [started for started in self._started if not started.is_active]:
            del self._started[task]
            self._link.stop(task)
        for task in [task for task in self._tasks.values() if task.has_expired]:
            del self._tasks[task.name]  # a stream that is created again gets a new task
            self._progress.pop(task, None)
        return list(self._started)

    def _discover(self) -> list[Task]:
        """Start to copy the source's new names. Return the skipped ones."""
        self._active()
        self._context.refresh()
        self._adopt(survey(self._link))
        return self._skipped

    def _adopt(self, items: list[Item]) -> None:
        """Make tasks for the source's new names, and start every task that is not running."""
        self._skipped = []
        for name in self._tasks.keys() - {item.name for item in items}:
            task = self._tasks[name]
            if task.problem and not task.is_deleted_only_in_plait and not task.run:
                del self._tasks[name]  # neither broker has it any more
        for item in items:
            known = self._tasks.get(item.name)
            if known is None or known.is_refused:
                self._admit(item)
            else:
                known.follow_outage(self._context.local.get(item.name))
                self._update(known, item)
        waiting = [task for task in self._tasks.values() if task.is_active and task not in self._started]
        if not waiting:
            return
        unclaimed = [task for task in waiting if not task.run]
        self._link.create(unclaimed)
        self._context.refresh()
        for part in in_parts(waiting, START_NAMES):
            self._start([task for task in part if task.is_active])

    def _admit(self, item: Item) -> None:
        task = admission.admit(self._link, item)
        if item.skipped:
            self._context.notice(f"skipping {item.name}: {item.skipped}")
            self._skipped.append(task)
            self._tasks.pop(item.name, None)
        else:
            self._tasks[item.name] = task

    def _update(self, task: Task, item: Item) -> None:
        """Fail a task whose topic was recreated. Stop one that has gained partitions, for `_adopt` to restart."""
        if not task.is_active:
            return
        if item.is_queue != task.item.is_queue:
            task.problem = "the source has replaced it with another kind; rename one, or delete its empty copy"
        elif task.run and item.identity != task.item.identity:
            with self._link.guard(task):  # stores the error as the task's problem
                raise admission.recreated_error(self._context, task)
        elif item.partitions > task.item.partitions:
            if task in self._started:
                del self._started[task]
                self._link.stop(task)
            task.item = item

    def _start(self, tasks: list[Task]) -> None:
        claimed = {}
        for task in tasks:
            with self._link.guard(task):
                claimed[task] = self._claim(task)
        self._started |= dict.fromkeys(claimed)
        self._link.start(claimed)

    def _claim(self, task: Task) -> list[PartitionStatus]:
        context = self._context
        if task.name not in context.local:  # `local` lists Plait's queues and topics
            raise MirrorError(
                "Plait lacks it; if it was not deleted, check that --gateway reaches the same namespace"
            )
        task.key = context.key_of(task.name)
        # After a reconnect, `task.run` is this mirror's previous run, from which the new one takes over.
        claim = ClaimName(Claim(task.key, self._job.route, context.run, task.item.identity, replaces=task.run))
        task.attempted_run = context.run  # the claim may succeed even if its response is lost
        claimed = context.plait.run(claim)
        task.run = context.run
        task.epoch = claimed.epoch
        if context.is_inbound and task.item.is_queue and task.discarded_before is None:
            task.discarded_before = sum(status.discarded for status in context.inspect_queue(task.name))
        if self._link.add_partitions(task):
            claimed = context.plait.run(claim)  # again, to cover the new partitions
        return claimed.partitions

    def _measure(self) -> None:
        levels = self._link.measure(self._active(), with_readers=False)
        for task, level in levels.items():
            if self._is_paused(task):
                level = replace(level, lag_cause="it is paused in Plait; resume it", ends_by_itself=False)
            self._progress.setdefault(task, Progress.begin(level)).update(task, level)
        has_copied_all = all(self._progress[task].has_done_its_part for task in levels)
        if self._job.once and (has_copied_all or self._last_period):
            self._finish_once()

    def _is_paused(self, task: Task) -> bool:
        local = self._context.local.get(task.name)
        return not self._context.is_inbound and local is not None and local.is_paused

    def _finish_once(self) -> None:
        """Take one step toward finishing each name to which there is no objection."""
        if self._last_period is None:
            known_count = len(self._tasks)
            tasks = self._survey_scope()
            if len(self._tasks) > known_count and not self._has_looked_again:
                self._has_looked_again = True
                return  # copy the names that were created in the meantime
            self._last_period = QuietPeriod(
                self._link, tasks, self._survey_scope, ONCE_QUIET_S, self._job.force, is_all_or_none=False
            )
        objections = self._last_period.decide()
        if objections is None:
            return
        tasks = [task for task in self._last_period.tasks if not task.problem]
        self._last_period = None
        if self._job.force:
            self._finisher.finish_by_force(tasks, {task: objections[task] for task in tasks if task in objections})
            return
        self._finisher.finish_with_proof([task for task in tasks if task not in objections])
        for task in tasks:
            if task in objections:
                task.objections = objections[task]
                self._tasks[task.name] = task  # a skipped name now counts as failed

    def _survey_scope(self) -> list[Task]:
        skipped = self._discover()
        return [*skipped, *self._active()]

    def _sync(self) -> None:
        self._follow_catalogue()  # first, because a fenced mirror must not change consumer groups
        self._link.sync(self._active(), is_last=False)

    def _answer_requests(self) -> None:
        """Act on the cutovers that `plait mirror finish` has requested through the catalogue."""
        self._follow_catalogue()
        self._finisher.step()

    def _follow_catalogue(self) -> None:
        self._context.refresh_mirrored()
        if self._version == self._context.version:
            return
        self._version = self._context.version
        for task in self._tasks.values():
            if task.run and not task.is_finished:
                self._follow(task)

    def _follow(self, task: Task) -> None:
        """Update a task from the catalogue, where its name may have been deleted, taken over or finished."""
        record = self._context.mirrored.get(task.key)
        if record is None or task.is_taken_over(record):
            task.follow_outage(None)  # that problem would end by itself, and the following ones do not
        if record is None and task.is_due_to_expire:
            task.has_expired = True
        elif record is None:
            if self._context.is_inbound or task.item.is_queue:
                task.problem = task.problem or "it was deleted in Plait; restart the mirror to copy it again"
            else:
                task.problem = COPY_OUTLIVES_SOURCE
                task.is_deleted_only_in_plait = True
            task.run = ""  # it now objects to a finish like any name that could not be claimed
        elif task.is_taken_over(record):
            task.problem = task.problem or TAKEN_OVER
        else:
            task.run = record.run
            task.epoch = record.epoch
            if record.stage == "opening":  # a finish was decided, but is not complete
                self._finisher.finish([task])
            elif record.stage == "finished":
                task.is_finished = True
