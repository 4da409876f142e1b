"""Downloads and decodes the blobs of tiered partitions, and reports those that fail or are late.

A *tiered* partition has its old records only in the archive, an object store. Each stored object is a *pack* of
many *blobs*. Two kinds of blob are read here:

- An *extent*'s blob holds the record batches of one range of offsets.
- A *span*'s blob is an index: it lists consecutive extents.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

import structlog
import trio
from msgspec import DecodeError, Struct, msgpack

from node.records.entries import KIND_BATCH, batch_of
from plait.wire.backup.tiers import Extent, Span, decode_extents
from plait.wire.batch.header import assign
from plait.wire.errors import Unavailable
from replication.machine.interface import Entry
from replication.runtime.environment import NS_PER_MS, Clock, ObjectStore, Tasks

ARCHIVE = "archive"
"""The `reason` of a failed download."""
DOWNLOADS_MAX = 16
LATENCIES_KEPT = 64
WAIT_MS = 4_000
"""How long a reader waits before it gets an error; the download continues. It is below the 5 s after which a
request from another node times out.
"""
FAILING_WAIT_MS = 100
"""Replaces WAIT_MS for a download that has failed or is overdue. It is short, so that a fetch which also asks for
records on local disks is not held up.
"""
WARN_MS = 10_000

_logger = structlog.get_logger("plait.archive")


class _Batch(Struct, array_like=True, gc=False):
    """One batch in an extent's blob. It has the layout of the backup's `PageBatch`, but copies no payload."""

    base_offset: int
    record_count: int
    payload: memoryview


_decode_batches = msgpack.Decoder(list[_Batch]).decode


class Source(Struct, frozen=True, gc=False):
    """What to download: a span's list of extents, or an extent's entries. Equal sources give equal results."""

    cluster_id: str
    contents: Span | Extent
    restored_end: int = 0
    """Batches below this offset were restored from another topic, whose leader epochs must be reset on reading."""

    def follows(self, other: Source) -> bool:
        """Return whether one request can read `other` and then this."""
        blob = self.contents.blob
        before = other.contents.blob
        return blob.pack == before.pack and blob.start == before.start + before.stored_bytes

    def decode(self, data: bytes) -> list[Extent] | list[Entry]:
        if isinstance(self.contents, Span):
            return decode_extents(data)
        return [self._entry(batch) for batch in _decode_batches(data)]

    def _entry(self, batch: _Batch) -> Entry:
        payload = batch.payload
        if batch.base_offset < self.restored_end:
            # A restored batch has the source's leader epoch, which may exceed this partition's. Reset it, because
            # Kafka consumers ignore metadata with a lower epoch than that of a batch they have read.
            copy = bytearray(payload)
            assign(batch_of(copy), batch.base_offset, leader_epoch=0)
            payload = memoryview(bytes(copy))
        # Callers only need an index that is unique. A negative one cannot collide with those of the local log.
        index = -1 - batch.base_offset
        term = 0
        return Entry(index, term, KIND_BATCH, batch.base_offset, batch.record_count, payload)


class Download:
    """One attempt to download a source."""

    __slots__ = ("cause", "done", "ended_ns", "first_read_ns", "items", "source", "started_ns", "waiters")

    def __init__(self, source: Source, started_ns: int, cause: str = "") -> None:
        self.source = source
        self.started_ns = started_ns
        self.ended_ns = 0
        self.first_read_ns: int | None = None
        self.cause = cause
        """Why this attempt or the previous one failed, or an empty string."""
        self.items: list[Any] | None = None
        """The result of `Source.decode`, once it has succeeded."""
        self.done = trio.Event()
        self.waiters: dict[Callable[[], object], None] = {}
        """An ordered set of callbacks. Each is called once, when the attempt ends."""


class Downloader:
    def __init__(
        self, store: ObjectStore | None, tasks: Tasks, clock: Clock, on_end: Callable[[Download], None]
    ) -> None:
        self._store = store
        self._tasks = tasks
        self._clock = clock
        self._on_end = on_end
        self._request_permits = trio.Semaphore(DOWNLOADS_MAX)
        self._latencies_ns = deque[int](maxlen=LATENCIES_KEPT)
        self._next_warning_ns = 0
        self.downloaded_bytes = 0
        self.failures = 0

    @property
    def latency_ms(self) -> float:
        """The time of the fastest recent request."""
        return min(self._latencies_ns, default=0) / NS_PER_MS

    def start(self, downloads: Sequence[Download]) -> None:
        """Make one request for sources that follow each other."""
        self._tasks.spawn("archive/download", self._run, downloads)

    async def wait(self, download: Download) -> list[Any]:
        """Return the download's items. Raises Unavailable."""
        if download.items is None:
            if self.problem(download):  # it has failed or is overdue, so give it only a moment
                await self._clock.sleep_ms(FAILING_WAIT_MS)
            else:
                with trio.move_on_after(WAIT_MS / 1_000):
                    await download.done.wait()
        if download.items is None:
            cause = self.problem(download) or f"{self._url(download)} is slow to arrive"
            raise Unavailable(f"archived records cannot be read: {cause}; try again", reason=ARCHIVE)
        return download.items

    def problem(self, download: Download) -> str:
        """Return why a download has failed, or an empty string. One that is overdue is marked as failed here."""
        is_late = self._clock.monotonic_ns() - download.started_ns >= WAIT_MS * NS_PER_MS
        if is_late and download.items is None and not download.cause:
            self._fail(download, f"{self._url(download)} is slow to arrive")
        return download.cause

    async def _run(self, downloads: Sequence[Download]) -> None:
        try:
            await self._read(downloads)
        except (OSError, DecodeError) as error:
            if len(downloads) > 1:  # retry each alone, so that one damaged blob does not fail the others
                for download in downloads:
                    self.start([download])
                return
            self._fail(downloads[0], str(error))
        for download in downloads:
            self._end(download)

    async def _read(self, downloads: Sequence[Download]) -> None:
        first = downloads[0]
        if self._store is None:
            raise OSError(f"this node needs --archive for {self._url(first)}")
        blobs = [download.source.contents.blob for download in downloads]
        async with self._request_permits:
            blob_data = await self._store.read(first.source.cluster_id, blobs)
        decoded = [download.source.decode(data) for download, data in zip(downloads, blob_data, strict=True)]
        for download, items in zip(downloads, decoded, strict=True):
            download.items = items
            download.cause = ""
        self.downloaded_bytes += sum(blob.stored_bytes for blob in blobs)
        self._latencies_ns.append(self._clock.monotonic_ns() - first.started_ns)

    def _end(self, download: Download) -> None:
        download.ended_ns = self._clock.monotonic_ns()
        self._on_end(download)
        download.done.set()
        while download.waiters:
            waiter, _ = download.waiters.popitem()
            waiter()

    def _fail(self, download: Download, cause: str) -> None:
        contents = download.source.contents
        download.cause = f"{cause} (offsets {contents.first} to {contents.end - 1})"
        self.failures += 1
        now_ns = self._clock.monotonic_ns()
        if now_ns >= self._next_warning_ns:
            self._next_warning_ns = now_ns + WARN_MS * NS_PER_MS
            _logger.warning("archived records not read", why=download.cause)

    def _url(self, download: Download) -> str:
        root = "" if self._store is None else self._store.url
        return f"{root}/{download.source.cluster_id}/packs/{download.source.contents.blob.pack}"
