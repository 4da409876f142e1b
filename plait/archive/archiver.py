"""Writes a checkpoint at each interval, retries after failures, and reports both to the cluster."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from random import Random

import trio
from msgspec import Struct

from plait.archive.errors import BackupInvalid, Damaged, Fenced, StoreFailed
from plait.archive.format import Checkpoint
from plait.archive.reader import Archive
from plait.archive.store import Store
from plait.archive.writer import Writer
from plait.backup_protocol.operations import ERROR_CHARACTERS_MAX, Cluster, DescribeTarget, ReportArchive
from plait.wire.errors import AuthenticationFailed, Closed, PermissionDenied, PlaitError

RETRY_S, RETRY_S_MAX = 1.0, 60.0
REPORT_S = 10
EXPIRIES_PER_RETENTION, EXPIRY_S_MAX = 10, 3_600
"""How often the archiver lists all objects, to delete old ones and to notice missing ones."""


class ArchiveSettings(Struct, frozen=True):
    url: str
    key: bytes
    interval_ms: int
    """0 for a single checkpoint."""
    keep_ms: int | None
    skip_unavailable: bool = False


class Archiver:
    def __init__(self, cluster: Cluster, store: Store, settings: ArchiveSettings, random: Random) -> None:
        self._cluster = cluster
        self._store = store
        self._settings = settings
        self._random = random
        self._writer: Writer | None = None
        self._expiry_s = trio.current_time()
        self._expiry_failure = ""
        self.on_checkpoint: Callable[[Checkpoint], None] = lambda checkpoint: None
        self.on_problem: Callable[[str], None] = lambda message: None

    async def follow(self) -> None:
        """Run until cancelled. Raises a PlaitError that a retry cannot mend."""
        interval_s, retry_s = self._settings.interval_ms / 1_000, RETRY_S
        await self._report()
        while True:
            due_s = trio.current_time() + interval_s
            try:
                await self.write()
                retry_s = RETRY_S
            except Fenced:
                raise
            except PlaitError as error:
                await self._report(error.message)
                if is_final(error):
                    raise
                self.on_problem(f"no checkpoint was written: {error.message}")
                due_s, retry_s = trio.current_time() + min(retry_s, interval_s), min(2 * retry_s, RETRY_S_MAX)
            await trio.sleep_until(due_s)

    async def write(self) -> None:
        """Write one checkpoint, and expire old ones if that is due."""
        settings = self._settings
        if (writer := self._writer) is None:
            archive = Archive(self._store, (await self._cluster.run(DescribeTarget())).cluster_id, settings.key)
            await (writer := Writer(self._cluster, archive, self._random)).open()
            self._writer = writer
        try:
            checkpoint = await writer.write(settings.interval_ms, settings.skip_unavailable)
        except Damaged:
            self._writer = None
            raise
        warnings, writer.warnings = writer.warnings, []
        await self._report("; ".join(warnings) or self._expiry_failure, checkpoint)
        self.on_checkpoint(checkpoint)
        for each in warnings:
            self.on_problem(each)
        if trio.current_time() >= self._expiry_s:
            await self._expire(writer, checkpoint.time_ms)

    async def _expire(self, writer: Writer, now_ms: int) -> None:
        keep_ms = self._settings.keep_ms or now_ms
        self._expiry_s = trio.current_time() + min(keep_ms / 1_000 / EXPIRIES_PER_RETENTION, EXPIRY_S_MAX)
        try:
            await writer.expire(now_ms - keep_ms)
            self._expiry_failure = ""
        except (StoreFailed, Damaged) as error:
            self._expiry_failure = f"old checkpoints were not deleted: {error.message}"
            self.on_problem(self._expiry_failure)

    async def _report(self, error: str = "", checkpoint: Checkpoint | None = None) -> None:
        status = ReportArchive(self._settings.url, "archive", self._settings.interval_ms)
        await report(self._cluster, status, error, checkpoint)


async def report(cluster: Cluster, status: ReportArchive, error: str, checkpoint: Checkpoint | None) -> None:
    """A report that fails only makes the checkpoint look older."""
    status.error = error[:ERROR_CHARACTERS_MAX]
    if checkpoint is not None:
        status.checkpoint, status.time_ms = checkpoint.number, checkpoint.time_ms
    with trio.move_on_after(REPORT_S), suppress(PlaitError):
        await cluster.run(status)


def is_final(error: PlaitError) -> bool:
    is_refusal = isinstance(error, BackupInvalid | AuthenticationFailed | PermissionDenied | Closed)
    return is_refusal and not isinstance(error, Damaged)
