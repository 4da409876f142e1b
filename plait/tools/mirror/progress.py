"""Follows each task's measurements: whether it is stalled, and whether --once has copied all that it can."""

from __future__ import annotations

import time
from dataclasses import dataclass

from plait.tools.mirror.link import Level, Task

WAIT_SHOWN_S = 2.0
"""A shorter wait is an ordinary part of copying."""
PATIENCE_S = 10.0
"""For how long --once waits without progress for a cause that does not end by itself."""
UNEXPLAINED_S = 60.0
"""After this long without progress, a wait is reported although its cause is unknown."""
_UNEXPLAINED = "the source sends nothing"
_TIERING_ADVICE = ". Check the user's quota, or for a tiered topic, add ?fetch.wait.max.ms=5000 to the URL"


@dataclass
class Progress:
    """One task's progress. It outlives the connections."""

    goal: tuple[int, ...]
    """The source's ends when first measured. --once copies up to there, even if the source keeps growing."""
    positions: tuple[int, ...]
    advanced_s: float
    has_done_its_part: bool = False

    @classmethod
    def begin(cls, level: Level) -> Progress:
        return cls(level.ends, level.positions, time.monotonic())

    def update(self, task: Task, level: Level) -> None:
        task.lag = level.lag
        task.copied_when_measured = task.copied
        if level.positions != self.positions or not level.lag:
            self.positions = level.positions
            self.advanced_s = time.monotonic()
        stalled_s = time.monotonic() - self.advanced_s
        cause = level.lag_cause
        if not cause and stalled_s > UNEXPLAINED_S:
            cause = _UNEXPLAINED if task.item.is_queue else _UNEXPLAINED + _TIERING_ADVICE
        task.wait_cause = cause if stalled_s > WAIT_SHOWN_S else ""
        if level.ends_by_itself:
            # Newer messages can bring a queue's position to the goal while older ones are still delayed.
            self.has_done_its_part = not level.lag
            return
        # Partitions that were added after the first measurement have no goal, so `zip` leaves them out.
        has_reached_goal = all(position >= end for position, end in zip(level.positions, self.goal, strict=False))
        has_given_up = bool(cause) and stalled_s > PATIENCE_S
        self.has_done_its_part = not level.lag or has_reached_goal or has_given_up
