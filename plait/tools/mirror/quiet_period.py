"""Decides whether names may be finished, for `plait mirror finish` and for `--once`.

It measures the source, waits for a quiet period, copies the consumer groups one last time, and measures again. If
the source has not changed, it waits until the source's counts are newer than the period's start, and then takes
each name's account.

A `Task` is the work on one queue or topic, and a `Level` is a measurement of it.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from plait.common.plural import plural
from plait.tools.mirror.link import Level, Link, Task

PERIODS_MAX = 2
"""How many quiet periods to try. The first may still see the last messages of producers that have just stopped."""
NOTICE_S = 3.0
"""A longer wait for the source's counts is announced."""

Objections = dict[Task, list[str]]
"""Has only the tasks that must not be finished."""


class QuietPeriod:
    def __init__(
        self,
        link: Link,
        tasks: list[Task],
        survey_scope: Callable[[], list[Task]],
        quiet_s: float,
        is_forced: bool,
        is_all_or_none: bool,
    ) -> None:
        """`tasks` includes the skipped and failed ones in scope, and so does the result of `survey_scope`.

        A forced period does not wait.
        """
        self.tasks = tasks
        self._survey_scope = survey_scope
        self._link = link
        self._quiet_s = 0.0 if is_forced else quiet_s
        self._is_forced = is_forced
        self._is_all_or_none = is_all_or_none
        self._periods = 0
        self._begin(self._measure())

    def _begin(self, levels: dict[Task, Level]) -> None:
        self._periods += 1
        self._before = levels
        self._began_s = time.monotonic()
        self._decide_at_s = self._began_s + self._quiet_s
        if self._quiet_s and not any(level.lag for level in levels.values()):
            self._link.prepare_accounts([task for task in levels if not task.problem])

    def _measure(self) -> dict[Task, Level]:
        return self._link.measure(self._copying(), with_readers=True)

    def _copying(self) -> list[Task]:
        return [task for task in self.tasks if task.is_active and not task.item.skipped]

    def decide(self) -> Objections | None:
        """Return the objections, or None if it is too early to tell."""
        if time.monotonic() < self._decide_at_s:
            return None
        self._add_new_names()
        self._link.sync(self._copying(), is_last=True)
        after = self._measure()
        in_use = {task: use for task, level in after.items() if (use := _use(self._before.get(task), level))}
        lagging = {task: _lag(level) for task, level in after.items() if level.lag}
        if (in_use or lagging) and self._periods < PERIODS_MAX and not self._is_forced:
            self._begin(after)
            return None
        failed = {task: task.problem for task in self.tasks if task.problem and not task.is_finished}
        objections = {task: [reason] for task, reason in (lagging | in_use | failed).items()}
        undecided = [task for task in self.tasks if task.is_active and task not in objections]
        # A lag may be only a count that is out of date, so it alone is no reason to stop waiting.
        is_refused = bool(in_use or failed) and self._is_all_or_none
        has_candidates = any(task not in in_use and task not in failed for task in self.tasks)
        if has_candidates and not is_refused and self._waits_for_counts():
            return None
        for task, account in self._link.accounts(undecided).items():
            if not task.has_expired and (reasons := account.objections()):
                objections[task] = reasons
        return objections

    def _add_new_names(self) -> None:
        """Add the names that the source has gained meanwhile. A name's newest task replaces an older one."""
        by_name = {task.name: task for task in (*self.tasks, *self._survey_scope())}
        self.tasks = list(by_name.values())

    def _waits_for_counts(self) -> bool:
        """Postpone the decision if the source's counts may still be from before the period."""
        delay_s = self._link.count_delay_s()
        left_s = self._began_s + delay_s - time.monotonic()
        if left_s <= 0 or self._is_forced:
            return False
        if left_s > NOTICE_S:
            self._link.context.notice(f"waiting {delay_s:g} s, because the source's counts may be that old")
        self._decide_at_s = self._began_s + delay_s
        self._periods = PERIODS_MAX  # another period would have to wait again
        return True


def _use(before: Level | None, after: Level) -> str:
    """Return how the measurements around a quiet period show that clients use the source, or ""."""
    if after.objection:
        return after.objection
    if before is None:
        return "it has only just been created at the source"
    if after.ends != before.ends:
        return "the source is still written to"
    if after.reader_state != before.reader_state:
        return "a consumer is still at work at the source"
    return ""


def _lag(level: Level) -> str:
    lag = f"the mirror lags by {plural(level.lag, 'message')}"
    return f"{lag}: {level.lag_cause}" if level.lag_cause else lag
