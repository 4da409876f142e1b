"""Chooses the cluster's time from the clocks of its nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from node.clock.cluster_clock import TOLERANCE_MS

EARLIEST_MS = 1_577_836_800_000
"""The start of 2020. An earlier clock has lost its setting, and gets no vote."""


class Reading(NamedTuple):
    """One node's clocks. The field order is sent to peers."""

    system_ms: int
    cluster_ms: int
    """The time that the node uses. It differs from `system_ms` while its system clock is wrong."""
    is_agreed: bool
    """Whether `cluster_ms` was chosen by a majority of the nodes."""
    jump_ms: int = 0
    """By how much `cluster_ms` last jumped."""
    jumped_to_ms: int = 0
    """The value of `cluster_ms` after that jump."""
    grace_ms: int = 0
    """What remains of the grace period after a jump forward, during which older data is not deleted by age."""

    def after(self, elapsed_ms: int) -> Reading:
        return self._replace(system_ms=self.system_ms + elapsed_ms, cluster_ms=self.cluster_ms + elapsed_ms)


def agree(one_ms: int, other_ms: int) -> bool:
    return abs(one_ms - other_ms) <= TOLERANCE_MS


def _safest_time(votes: dict[int, int], last_ms: int) -> int:
    """Choose among the times with the most votes, when none has a majority.

    Prefer the earliest, because it expires the least data. But avoid a time before `last_ms`, the last known time,
    because real time never goes back.
    """
    if not votes:
        return last_ms
    most_votes = max(votes.values())
    candidates = [time_ms for time_ms, count in votes.items() if count == most_votes]
    plausible = [time_ms for time_ms in candidates if time_ms >= last_ms - TOLERANCE_MS]
    return min(plausible) if plausible else min(candidates)


def choose_time(readings: Sequence[Reading], nodes: int, is_guess: bool = False) -> tuple[int, bool]:
    """Return the time, and whether a majority of the cluster's `nodes` agrees on it, or did so earlier.

    The first reading is this node's own. `is_guess` is true if this node's `cluster_ms` is only a guess, because
    it was neither restored from disk nor ever agreed.
    """
    clocks = [reading.system_ms for reading in readings if reading.system_ms >= EARLIEST_MS]
    votes: dict[int, int] = {}  # maps each system time to the number of clocks that agree with it
    for time_ms in clocks:
        votes[time_ms] = sum(1 for other_ms in clocks if agree(time_ms, other_ms))
    for time_ms, count in votes.items():
        if 2 * count > nodes:
            return time_ms, True

    # Keep a time that a majority agreed on earlier, preferably from a node whose system clock still shows it.
    agreed = [reading for reading in readings if reading.is_agreed]
    for reading in agreed:
        if agree(reading.system_ms, reading.cluster_ms):
            return reading.cluster_ms, True
    if agreed:
        return agreed[0].cluster_ms, True

    # No reading has an agreed time. If the safest one agrees with this node's system clock, use that clock.
    own = readings[0]
    if is_guess:  # this node has no last known time of its own, so take the earliest that any node uses
        last_ms = min(reading.cluster_ms for reading in readings)
    else:
        last_ms = own.cluster_ms
    chosen_ms = _safest_time(votes, last_ms)
    if agree(chosen_ms, own.system_ms):
        return own.system_ms, False
    return chosen_ms, False
