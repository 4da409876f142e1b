"""Chooses the cluster's time from the clocks of its nodes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from node.clock.cluster_clock import TOLERANCE_MS

EARLIEST_MS = 1_577_836_800_000
"""The start of 2020. An earlier clock has lost its setting, and has no say."""


class Reading(NamedTuple):
    """One node's clocks. The field order is sent to peers."""

    system_ms: int
    cluster_ms: int
    is_agreed: bool
    jump_ms: int = 0
    jumped_to_ms: int = 0
    grace_ms: int = 0
    """What remains of the grace period."""

    def after(self, elapsed_ms: int) -> Reading:
        return self._replace(system_ms=self.system_ms + elapsed_ms, cluster_ms=self.cluster_ms + elapsed_ms)


def agree(one_ms: int, other_ms: int) -> bool:
    return abs(one_ms - other_ms) <= TOLERANCE_MS


def choose_time(readings: Sequence[Reading], nodes: int, is_guess: bool = False) -> tuple[int, bool]:
    """Return the time, and whether a majority of the cluster's `nodes` stands behind it, now or earlier.

    The first reading is this node's own. `is_guess` says that its time was neither stored nor ever agreed.
    """
    clocks = [each.system_ms for each in readings if each.system_ms >= EARLIEST_MS]
    votes = {time_ms: sum(agree(time_ms, other_ms) for other_ms in clocks) for time_ms in clocks}
    for time_ms, count in votes.items():
        if 2 * count > nodes:
            return time_ms, True
    if agreed := [each for each in readings if each.is_agreed]:  # best from a node whose clock is still right
        return max(agreed, key=lambda each: agree(each.system_ms, each.cluster_ms)).cluster_ms, True
    # The earliest clock deletes the least, but time cannot have gone back while the nodes were down.
    last_ms = readings[0].cluster_ms
    if is_guess:
        last_ms = min(each.cluster_ms for each in readings)
    chosen_ms = min(votes, key=lambda each: (-votes[each], each < last_ms - TOLERANCE_MS, each), default=last_ms)
    return (readings[0].system_ms if agree(chosen_ms, readings[0].system_ms) else chosen_ms), False
