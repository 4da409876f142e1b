"""Writes a checkpoint at each interval, retries after failures, and reports both to the cluster.

The *upkeep* after each checkpoint deletes expired objects from the archive, and looks for damaged ones.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random

import trio
from msgspec import Struct

from plait.common.backoff import Backoff
from plait.tools.backup.archive.errors import BackupInvalid, Damaged, Fenced, WrongHistory
from plait.tools.backup.archive.format import Checkpoint
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.settings import ArchiveSettings
from plait.tools.backup.archive.store import Store
from plait.tools.backup.archive.upkeep.rounds import Upkeep
from plait.tools.backup.archive.writer import Writer
from plait.wire.backup.operations import ERROR_CHARACTERS_MAX, Cluster, DescribeTarget, ReportArchive
from plait.wire.errors import AuthenticationFailed, Closed, PermissionDenied, PlaitError

RETRY_S = 1.0
RETRY_S_MAX = 60.0
REPORT_S = 10
"""The timeout of a report to the cluster."""
SINGLE_ATTEMPTS = 5
"""How often `write_single` tries to write its checkpoint."""


class _OpenArchive(Struct):
    writer: Writer
    upkeep: Upkeep


async def _ignore_busy(is_busy: bool) -> None:
    pass


class Archiver:
    def __init__(self, cluster: Cluster, store: Store, settings: ArchiveSettings, random: Random) -> None:
        self._cluster = cluster
        self._store = store
        self._settings = settings
        self._random = random
        self._opened: _OpenArchive | None = None
        self.on_checkpoint: Callable[[Checkpoint], None] = lambda checkpoint: None
        self.on_problem: Callable[[str], None] = lambda message: None
        self.on_busy: Callable[[bool], Awaitable[None]] = _ignore_busy
        """Called by `follow` with True before each checkpoint, and with False before it waits for the next."""

    async def follow(self) -> None:
        """Run until cancelled. Raises a PlaitError that a retry cannot mend."""
        interval_s = self._settings.interval_ms / 1_000
        retries_s = Backoff(RETRY_S, RETRY_S_MAX)
        await self._report()
        while True:
            due_s = trio.current_time() + interval_s
            await self.on_busy(True)
            try:
                await self.write()
                retries_s.reset()
            except Fenced:  # another archiver has written to the archive, so this one stops
                raise
            except PlaitError as error:
                await self._report(error.message)
                if is_final(error):
                    raise
                self.on_problem(f"no checkpoint was written: {error.message}")
                due_s = trio.current_time() + min(retries_s.next(), interval_s)
            await self.on_busy(False)
            await trio.sleep_until(due_s)

    async def write_single(self) -> None:
        """Write one checkpoint. Retry if another archiver stores one with the same number first."""
        for _ in range(SINGLE_ATTEMPTS - 1):
            with suppress(Fenced):
                await self.write()
                return
            self._opened = None  # after Fenced, open the archive again to find its new last checkpoint
        await self.write()  # the last attempt, whose Fenced is raised

    async def write(self) -> None:
        """Write one checkpoint, and then do some upkeep."""
        if self._opened is None:
            self._opened = await self._open()
        writer = self._opened.writer
        upkeep = self._opened.upkeep
        try:
            # Now and then, the checkpoint also merges the small objects of topics with tiered storage.
            checkpoint = await writer.write(merges_tiers=upkeep.is_merge_due)
        except (Damaged, WrongHistory):
            self._opened = None  # the writer is now unusable, so the next call opens a new one
            raise

        problems = writer.warnings + upkeep.describe_damage()
        writer.warnings = []
        await self._report("; ".join(problems) or upkeep.failure, checkpoint)
        self.on_checkpoint(checkpoint)
        for problem in problems:
            self.on_problem(problem)

        await upkeep.advance(checkpoint, writer.index)
        if upkeep.failure:
            self.on_problem(upkeep.failure)

    async def _open(self) -> _OpenArchive:
        target = await self._cluster.run(DescribeTarget())
        archive = Archive(self._store, target.cluster_id, self._settings.key)
        writer = await Writer.open(self._cluster, archive, self._settings, self._random)
        return _OpenArchive(writer, Upkeep(self._cluster, archive, self._settings, writer.lists, writer.findings))

    async def _report(self, error: str = "", checkpoint: Checkpoint | None = None) -> None:
        status = ReportArchive(self._settings.url, "archive", self._settings.interval_ms)
        await report(self._cluster, status, error, checkpoint)


async def report(cluster: Cluster, status: ReportArchive, error: str, checkpoint: Checkpoint | None) -> None:
    """Send `status` to the cluster, with the latest error and checkpoint.

    A failure to send is ignored: the cluster then only shows an older checkpoint than there is.
    """
    status.error = error[:ERROR_CHARACTERS_MAX]
    if checkpoint is not None:
        status.checkpoint = checkpoint.number
        status.time_ms = checkpoint.time_ms
    with trio.move_on_after(REPORT_S), suppress(PlaitError):
        await cluster.run(status)


def is_final(error: PlaitError) -> bool:
    """Return whether a retry cannot mend an error."""
    # Damaged is a subclass of BackupInvalid, but is not final: the next attempt may not need the damaged object.
    if isinstance(error, Damaged):
        return False
    return isinstance(error, BackupInvalid | AuthenticationFailed | PermissionDenied | Closed)
