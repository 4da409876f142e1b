"""Finds the checkpoint that the operator means, and refuses to guess. A checkpoint's number settles any doubt.

A *marker* is a restore marker.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress

from msgspec import Struct

from plait.common.times import format_time
from plait.tools.backup.archive.errors import BackupInvalid, Damaged
from plait.tools.backup.archive.format import Checkpoint
from plait.tools.backup.archive.reader import Archive, only_one
from plait.tools.backup.restore.markers import is_of_cluster
from plait.wire.backup.operations import Target

FUTURE_MS_MAX = 5_000
"""How far a requested time may be ahead of the cluster's clock."""
CLOCK_ERROR_MS_MAX = 60_000
GAP_INTERVALS = 3
GAP_MS = 60_000
"""Archiving had stopped if there is no checkpoint for GAP_INTERVALS intervals plus this time."""
FALLBACKS_MAX = 100
"""How many checkpoints a search for a complete one tries."""


class When(Struct, frozen=True, kw_only=True):
    """A request for a checkpoint by number, time or age. The default is the latest."""

    number: int | None = None
    time_ms: int | None = None
    local_time_ms: int | None = None
    """Set only if the operator gave a time without a zone: that time read as local time.

    `time_ms` is then the same time read as UTC.
    """
    age_ms: int | None = None

    @property
    def is_fixed(self) -> bool:
        """Whether it means the same checkpoint whenever the command runs."""
        return self.number is not None or self.time_ms is not None

    @property
    def label(self) -> str:
        """A text that is stored with the restored data, so that a later run recognizes the same command."""
        if self.is_fixed:
            return "fixed"
        return "latest" if self.age_ms is None else f"age {self.age_ms}"


LATEST = When()


async def choose_archive(archives: list[Archive], target: Target | None, *, prefers_own: bool) -> Archive:
    """Choose among the archives of several clusters in one store. Raises BackupInvalid if that is ambiguous.

    If a restore from one of them has begun, that one is chosen. Otherwise `prefers_own` chooses the target
    cluster's own archive. Without that flag, the target is a new cluster whose own archive is still empty, so the
    choice is among the other archives.
    """
    if target is None or len(archives) == 1:
        return only_one(archives)
    begun = []
    likely = []
    for archive in archives:
        cluster_id = await cluster_id_of(archive)
        if any(is_of_cluster(marker, cluster_id) for marker in target.markers):
            begun.append(archive)
        is_own = cluster_id == target.cluster_id
        is_likely = is_own if prefers_own else not is_own
        if is_likely:
            likely.append(archive)
    if begun:
        return only_one(begun)
    return only_one(likely or archives)


async def cluster_id_of(archive: Archive) -> str:
    """Return the id of the cluster that wrote an archive.

    It is read from a checkpoint, because a copy's folder can have any name. The folder's name is the fallback.
    """
    with suppress(BackupInvalid):  # another cluster may have another encryption key
        return (await _last_readable(archive)).cluster_id
    return archive.cluster_id


async def choose_checkpoint(archive: Archive, when: When, now_ms: int, warnings: list[str]) -> Checkpoint:
    """Return the checkpoint that `when` asks for.

    Raises BackupInvalid if the operator may mean another one, and adds lesser doubts to `warnings`.
    """
    if when.number is not None:
        return await archive.checkpoint(when.number)
    if when.age_ms is not None:
        await _check_clock(archive, now_ms)
        time_ms = max(0, now_ms - when.age_ms)
    elif when.time_ms is not None:
        time_ms = when.time_ms
        await _check_is_past(archive, time_ms, now_ms)
    else:
        return await archive.choose()

    checkpoint = await archive.choose(time_ms)
    if when.local_time_ms is not None:
        await _check_zone(archive, checkpoint, time_ms, when.local_time_ms)
        warnings.append(f"the time has no zone, and was read as UTC: {format_time(time_ms)}")
    if is_long_before(checkpoint, time_ms):
        gap = f"the last checkpoint up to {format_time(time_ms)} is of {format_time(checkpoint.time_ms)}"
        if checkpoint.interval_ms:
            raise BackupInvalid(
                f"{gap}, so archiving had stopped, or a clock is wrong; nothing was written: "
                f"to use it anyway, pass --checkpoint {checkpoint.number}"
            )
        warnings.append(gap)  # a one-off backup has no interval, so a gap is normal
    return checkpoint


def is_long_before(checkpoint: Checkpoint, time_ms: int) -> bool:
    return time_ms - checkpoint.time_ms > GAP_INTERVALS * checkpoint.interval_ms + GAP_MS


async def newest_first(archive: Archive, after: int = 0, *, sparse: bool = False) -> AsyncIterator[int]:
    """Yield up to FALLBACKS_MAX checkpoint numbers above `after`, the newest first.

    With `sparse`, it skips ever more of them: each step back is twice as long as the one before.
    """
    number = await archive.last_number(after)
    distance = 1
    for _ in range(FALLBACKS_MAX):
        if not number:
            return
        yield number
        oldest = await archive.first_number(after)
        if not 0 < oldest < number:  # no older one is left
            return
        number = await _last_between(archive, oldest, number - distance)
        if sparse:
            distance *= 2


async def _last_between(archive: Archive, known: int, limit: int) -> int:
    """Bisect for the highest checkpoint number up to `limit`. Checkpoint `known` exists, and is the fallback."""
    # The archive can only give the first number after `probe`. If that is at most `limit`, it raises the lower
    # bound `known`. Otherwise the answer is at most `probe`. Gaps are rare, so first look for `limit` itself.
    probe = limit - 1
    while known < limit:
        next_number = await archive.first_number(after=probe)  # 0 if there is none
        if 0 < next_number <= limit:
            known = next_number
        else:
            limit = probe
        probe = (known + limit) // 2
    return known


async def _last_readable(archive: Archive) -> Checkpoint:
    async for number in newest_first(archive, sparse=True):
        with suppress(Damaged):
            return await archive.checkpoint(number)
    return await archive.choose()  # raises an error that names the damaged checkpoint


async def _check_clock(archive: Archive, now_ms: int) -> None:
    last = await _last_readable(archive)
    if last.time_ms > now_ms + CLOCK_ERROR_MS_MAX:
        raise BackupInvalid(
            f"a clock is wrong: it is {format_time(now_ms)}, but checkpoint {last.number} is of "
            f"{format_time(last.time_ms)}; nothing was written: pass a time or --checkpoint instead of an age"
        )


async def _check_is_past(archive: Archive, time_ms: int, now_ms: int) -> None:
    if time_ms <= now_ms + FUTURE_MS_MAX:
        return
    last = await _last_readable(archive)
    if time_ms > last.time_ms:  # otherwise the archive has reached that time, and `now_ms` is merely behind
        raise BackupInvalid(
            f"{format_time(time_ms)} is in the future: it is now {format_time(now_ms)}; nothing was written: "
            "check the date and the time zone, or give no time for the latest checkpoint"
        )


async def _check_zone(archive: Archive, chosen: Checkpoint, utc_ms: int, local_ms: int) -> None:
    """Raise BackupInvalid unless a time without a zone selects the same checkpoint as UTC and as local time."""
    with suppress(BackupInvalid):
        if local_ms == utc_ms or (await archive.choose(local_ms)).number == chosen.number:
            return
    raise BackupInvalid(
        f"the time has no zone, and the checkpoint depends on it; nothing was written: pass {format_time(utc_ms)} "
        f"if you mean UTC, or {format_time(local_ms)} if you mean local time"
    )
