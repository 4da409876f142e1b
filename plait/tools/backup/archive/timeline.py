"""Searches an archive's checkpoints by time, with a logarithmic number of requests.

Times rise with the checkpoints' numbers, except at a *rewind*: a checkpoint that was taken after the clock was set
back.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from typing import Protocol

from plait.common.times import format_time
from plait.tools.backup.archive.errors import BackupInvalid, Damaged
from plait.tools.backup.archive.format import Checkpoint

NEAR_INTERVALS = 2
"""A checkpoint is near a time if it is older by at most this many backup intervals."""


class Checkpoints(Protocol):
    """Implemented by `Archive`, which documents the members."""

    url: str

    async def first_number(self, after: int = 0) -> int: ...
    async def checkpoint(self, number: int) -> Checkpoint: ...


async def last_matching(
    archive: Checkpoints, first: int, last: int, matches: Callable[[Checkpoint], bool]
) -> Checkpoint | None:
    """Bisect for the last readable checkpoint from `first` to `last` that `matches`.

    All matching checkpoints in that range must precede all others.
    """
    last_match = None
    while first <= last:
        middle = (first + last) // 2
        checkpoint = await _first_readable(archive, middle, last)
        if checkpoint is not None and matches(checkpoint):
            last_match = checkpoint
            first = checkpoint.number + 1
        else:
            last = middle - 1
    return last_match


async def last_readable(archive: Checkpoints, last: int) -> Checkpoint | None:
    try:
        return await archive.checkpoint(last)
    except Damaged:
        return await last_matching(archive, 1, last, lambda checkpoint: True)


async def checkpoint_at(archive: Checkpoints, last: int, time_ms: int) -> Checkpoint:
    """Return the checkpoint that is closest to a time, and not after it.

    Raises BackupInvalid if there is none, if a damaged one may be closer, or if the clock showed that time twice.
    """
    first = await archive.first_number()
    newest = await last_readable(archive, last)
    rewinds = [number for number in newest.rewinds if number > first] if newest else []
    candidates = []
    # Split the checkpoints at the rewinds. Within each range the times rise, so it can be bisected.
    for start, end in pairwise([first, *rewinds, last + 1]):
        candidate = await last_matching(archive, start, end - 1, lambda checkpoint: checkpoint.time_ms <= time_ms)
        if candidate is not None:
            candidates.append(candidate)
    if not candidates:
        oldest = await archive.checkpoint(first)
        raise BackupInvalid(
            f"{archive.url} has no checkpoint before {format_time(time_ms)}; "
            f"the oldest is of {format_time(oldest.time_ms)}"
        )

    closest = max(candidates, key=lambda checkpoint: (checkpoint.time_ms, checkpoint.number))
    if closest.time_ms < time_ms:  # an exact match needs no further checks
        _check_unambiguous(candidates, time_ms)
        if closest.number < last:
            await archive.checkpoint(closest.number + 1)  # raises if the search has skipped it as damaged
    return closest


def _check_unambiguous(candidates: list[Checkpoint], time_ms: int) -> None:
    """Raise BackupInvalid if checkpoints from both before and after a rewind are near the time."""
    near = [
        checkpoint.number
        for checkpoint in candidates
        if time_ms - checkpoint.time_ms <= NEAR_INTERVALS * checkpoint.interval_ms
    ]
    if len(near) > 1:
        raise BackupInvalid(
            f"the cluster's clock was set back, so checkpoints {near[0]} and {near[-1]} are both of about "
            f"{format_time(time_ms)}; see `plait backup --list`, and choose one with --checkpoint"
        )


async def _first_readable(archive: Checkpoints, number: int, last: int) -> Checkpoint | None:
    """Return the first undamaged checkpoint from `number` to `last`."""
    while 0 < number <= last:
        try:
            return await archive.checkpoint(number)
        except Damaged:
            number = await archive.first_number(after=number)  # 0 if there is none
    return None
