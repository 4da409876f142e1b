"""Tells the operator and the cluster how far a mirror is. It has its own thread, since the copy may be blocked."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from plait.common.escaping import escape
from plait.common.plural import plural
from plait.tools.mirror.cluster import PlaitCluster, in_parts
from plait.tools.mirror.context import Context
from plait.tools.mirror.link import Task
from plait.wire.errors import PlaitError
from plait.wire.mirror.operations import Update
from plait.wire.mirror.registry import TEXT_CHARACTERS_MAX, Progress, Report

REPORT_INTERVAL_S = 1.0
HEARTBEAT_INTERVAL_S = 4.0
LOG_INTERVAL_S = 5.0
"""Between progress lines, if the output is not a terminal."""
SLOW_STEP_S = 10.0
_SLOW_STEP = (
    f"one step has taken over {SLOW_STEP_S:g} s, which holds up all names and leaves their lags out of date; "
    "a broker may be paused, or have no leader for it"
)
BLOCKED = "blocked"
"""How the report of a mirror begins that is connected, but cannot go on."""
STOPPED = "stopped"
"""How the last report of a mirror begins that exits with unfinished names."""
_ERASE_LINE = "\r\x1b[K"


class Reporter:
    def __init__(self, plait: PlaitCluster) -> None:
        self.tasks: dict[str, Task] = {}
        """The task of each queue or topic, by name. The engine adds them."""
        self.context: Context | None = None
        self.outage = ""
        """Why the mirror is reconnecting or has stopped, or "" while it is connected."""
        self._plait = plait
        self._noticed: set[str] = set()
        self._reported: dict[Task, Progress] = {}
        self._reported_problem = ""
        self._heartbeat_due_s = 0.0
        self._line = ""  # the last progress line, if the output is not a terminal
        self._line_due_s = 0.0
        self._erase = _ERASE_LINE if sys.stderr.isatty() else ""
        """The code that erases the progress line on a terminal. Empty for any other output."""

    @contextmanager
    def running(self) -> Iterator[None]:
        stopping = threading.Event()
        thread = threading.Thread(target=self._run, args=(stopping,), daemon=True)
        thread.start()
        try:
            yield
        finally:
            stopping.set()
            thread.join()
            self._write(self._erase)

    def notice(self, text: str) -> None:
        """Print a line, unless it has been printed before."""
        if text not in self._noticed:
            self._noticed.add(text)
            self._write(f"{self._erase}{escape(text)}\n")

    def _write(self, text: str) -> None:
        with suppress(OSError):  # the copy goes on without its terminal
            sys.stderr.write(text)
            sys.stderr.flush()

    def _run(self, stopping: threading.Event) -> None:
        is_last = False
        while not is_last:
            is_last = stopping.wait(REPORT_INTERVAL_S)
            tasks = list(self.tasks.values())
            for task in tasks:
                if _failure(task):
                    self.notice(f"error: {task.name}: {task.problem}")
                elif cause := _wait_cause(task):
                    self.notice(f"{task.name} waits: {cause}")
            if not is_last:
                self._show_progress(tasks)
            elif not self.outage.startswith(STOPPED):
                self.outage = f"{STOPPED}: it has exited"
            with suppress(PlaitError):  # the engine gets the same error, and handles it
                self._report(tasks)

    def _delay(self) -> str:
        """Return what holds up the whole mirror, or "" if nothing does."""
        blocked_by = self.context.blocked_by if self.context else ""
        return self.outage or (f"{BLOCKED}: {blocked_by}" if blocked_by else "")

    def _slow_turn(self) -> str:
        """Return a cause if the mirror is held up by a step that belongs to no single name, and otherwise ""."""
        began_s = self.context.turn_began_s if self.context else None
        return _SLOW_STEP if began_s is not None and time.monotonic() - began_s > SLOW_STEP_S else ""

    def _show_progress(self, tasks: list[Task]) -> None:
        active = [task for task in tasks if task.is_active or task.is_offline]
        lags = [task.estimated_lag for task in active if task.lag is not None and not task.is_offline]
        is_lag_known = bool(tasks) and len(lags) == len(active) and not self.outage
        lag = f"{sum(lags):,}" if is_lag_known else "unknown"
        line = f"{plural(len(tasks), 'name')}, {sum(task.copied for task in tasks):,} copied, lag {lag}"
        failed = sum(1 for task in tasks if _failure(task))
        if failed:
            line += f", {failed:,} failed"
        if delay := self._delay() or self._slow_turn():
            self.notice(delay)
        if delay or _describe_waits(tasks):
            line += ", waiting"
        if self._erase:  # a terminal
            self._write(self._erase + line)
        elif line != self._line and time.monotonic() >= self._line_due_s:
            self._line = line
            self._line_due_s = time.monotonic() + LOG_INTERVAL_S
            self._write(line + "\n")

    def _report(self, tasks: list[Task]) -> None:
        """Send the cluster what has changed, or a heartbeat if one is due.

        Each time the mirror connects, it starts a *run*, which registers ("claims") its tasks in the cluster.
        `task.run` identifies that run, and is unset until the task is claimed. Each report is for one run. The
        cluster has no record of an unclaimed task, so its problem is reported as that of the whole mirror.
        """
        current = {
            task: Progress(task.key, task.lag, _failure(task)[:TEXT_CHARACTERS_MAX]) for task in tasks if task.run
        }
        changed = [task for task in current if current[task] != self._reported.get(task)]
        delay = self._delay()
        problem = delay or _describe_unclaimed(tasks) or _describe_waits(tasks) or self._slow_turn()
        if not changed and problem == self._reported_problem and time.monotonic() < self._heartbeat_due_s:
            return
        for run in {task.run for task in current if not task.is_finished}:
            progress = [current[task] for task in changed if task.run == run]
            parts = list(in_parts(progress)) if progress else [[]]  # an empty report is the heartbeat
            for part in parts:
                self._plait.run(Update(Report(run, problem[:TEXT_CHARACTERS_MAX], part, is_connected=not delay)))
        self._reported = current
        self._reported_problem = problem
        self._heartbeat_due_s = time.monotonic() + HEARTBEAT_INTERVAL_S


def _failure(task: Task) -> str:
    return "" if task.is_offline else task.problem


def _wait_cause(task: Task) -> str:
    if task.is_offline:
        return task.problem
    began_s = task.step_began_s
    if began_s is not None and time.monotonic() - began_s > SLOW_STEP_S:
        return _SLOW_STEP
    return task.wait_cause


def _describe_unclaimed(tasks: list[Task]) -> str:
    failed = [task for task in tasks if task.problem and not task.run]
    if not failed:
        return ""
    others = f" (and {len(failed) - 1:,} more, which the mirror has printed)" if len(failed) > 1 else ""
    return f"{failed[0].name}{others}: {failed[0].problem}"


def _describe_waits(tasks: list[Task]) -> str:
    causes = {task.name: _wait_cause(task) for task in tasks if not task.has_ended}
    return "; ".join(f"{name} waits: {cause}" for name, cause in causes.items() if cause)
