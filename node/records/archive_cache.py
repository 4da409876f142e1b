"""A node's downloads from the archive, which its partitions share."""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from typing import Any

import msgspec
import structlog
import trio

from plait.backup_protocol.tiers import Blob, Extent, Span
from plait.wire.errors import Unavailable
from replication.runtime.environment import NS_PER_MS, Clock, ObjectStore, Tasks

ARCHIVE = "archive"
"""The `reason` of a failed download."""
CACHE_BYTES = 64 << 20
HELD_BYTES, HELD_MS = 512 << 20, 30_000
"""A subscription takes a few records from each partition in turn, so the cache grows for its current blobs."""
BLOB_BYTES = 16 << 10
"""Added to each size, which bounds the number of cached blobs."""
ITEM_BYTES = 200
"""The memory for a decoded batch or extent, beside its bytes."""
DOWNLOADS_MAX = 16
LATENCY_MS_PER_DOWNLOAD, LATENCIES = 4, 64
"""Reading ahead only covers the store's latency. More downloads at once would take the CPU from other clients."""
WAIT_MS, FAILING_WAIT_MS = 4_000, 100
"""How long a reader waits for a download, which then goes on. A forwarded request times out after 5 s."""
RETRY_MS = 500
WARN_MS = UNREAD_MS = 10_000

Decode = Callable[[bytes], list[Any]]
_logger = structlog.get_logger("plait.archive")


class Download:
    __slots__ = (
        "cause",
        "done",
        "held_ns",
        "is_read",
        "items",
        "name",
        "offsets",
        "size_bytes",
        "time_ns",
        "waiters",
    )

    def __init__(self, name: str, offsets: str, time_ns: int, cause: str) -> None:
        self.name, self.offsets = name, offsets
        self.time_ns = time_ns
        """When it began, and then when it ended."""
        self.cause = cause
        """Why it, or the attempt before it, failed."""
        self.items: list[Any] | None = None
        self.size_bytes = self.held_ns = 0
        self.is_read = False
        self.done = trio.Event()
        self.waiters: dict[Callable[[], object], None] = {}


class ArchiveCache:
    def __init__(
        self, store: ObjectStore | None, tasks: Tasks, clock: Clock, may_grow: Callable[[], bool]
    ) -> None:
        self._store, self._tasks, self._clock, self._may_grow = store, tasks, clock, may_grow
        self._is_shrinking = False
        self._slots = trio.Semaphore(DOWNLOADS_MAX)
        self._running: dict[Blob, Download] = {}
        self._ended: OrderedDict[Blob, Download] = OrderedDict()  # the next to evict first
        self._size_bytes = self._unread_bytes = self._warn_ns = 0
        self._latencies_ns = deque[int](maxlen=LATENCIES)
        self.downloaded_bytes = self.failures = 0

    @property
    def may_read_ahead(self) -> bool:
        """Reading further ahead would evict what other readers are about to use."""
        useful = min(self._latencies_ns, default=0) // (LATENCY_MS_PER_DOWNLOAD * NS_PER_MS) - 1
        return len(self._running) < min(useful, DOWNLOADS_MAX) and 2 * self._unread_bytes < CACHE_BYTES

    def __contains__(self, blob: Blob) -> bool:
        return blob in self._running or blob in self._ended

    def get(self, cluster_id: str, part: Span | Extent, decode: Decode, later: Sequence[Extent] = ()) -> Download:
        """Start a download, unless the blob is cached, on its way or has just failed.

        The same request takes those of `later` that follow it in its pack.
        """
        if (found := self._running.get(blob := part.blob)) is not None:
            return found
        found, now_ns = self._ended.get(blob), self._clock.monotonic_ns()
        if found is not None and (found.items is not None or now_ns < found.time_ns + RETRY_MS * NS_PER_MS):
            self._ended.move_to_end(blob)
            return found
        run = {blob: self._begin(cluster_id, part, self._evict(blob).cause if found else "")}
        for each in () if found or 2 * self._unread_bytes >= CACHE_BYTES else later:
            if each.blob in self or (each.blob.pack, each.blob.start) != (
                blob.pack,
                blob.start + blob.stored_bytes,
            ):
                break
            run[blob := each.blob] = self._begin(cluster_id, each, "")
        self._tasks.spawn("archive/download", self._download, run, cluster_id, decode)
        return run[part.blob]

    def _begin(self, cluster_id: str, part: Span | Extent, cause: str) -> Download:
        name = f"{self._store.url if self._store else ''}/{cluster_id}/packs/{part.blob.pack}"
        offsets = f"offsets {part.first} to {part.end - 1}"
        new = self._running[part.blob] = Download(name, offsets, self._clock.monotonic_ns(), cause)
        self._resize(new, part.blob.size_bytes)
        return new

    def mark_read(self, download: Download) -> None:
        self._unread_bytes -= 0 if download.is_read else download.size_bytes
        download.is_read = True

    def hold(self, download: Download) -> None:
        download.held_ns = self._clock.monotonic_ns() + HELD_MS * NS_PER_MS

    def leave(self, blob: Blob) -> bool:
        """Return whether a blob has been read. If so, it is the next to evict."""
        if (found := self._ended.get(blob)) is None or not found.is_read:
            return False
        found.held_ns = 0
        self._ended.move_to_end(blob, last=False)
        return True

    def problem(self, download: Download) -> str:
        is_late = self._clock.monotonic_ns() - download.time_ns >= WAIT_MS * NS_PER_MS
        if is_late and download.items is None and not download.cause:
            self._fail(download, f"{download.name} is slow to arrive")
        return download.cause

    def _fail(self, download: Download, cause: str) -> None:
        download.cause, self.failures = f"{cause} ({download.offsets})", self.failures + 1
        if (now_ns := self._clock.monotonic_ns()) >= self._warn_ns:
            self._warn_ns = now_ns + WARN_MS * NS_PER_MS
            _logger.warning("archived records not read", why=download.cause)

    async def wait(self, download: Download) -> list[Any]:
        """Raises Unavailable."""
        if download.items is None and self.problem(download):  # the request may also be for recent records
            await self._clock.sleep_ms(FAILING_WAIT_MS)
        elif download.items is None:
            with trio.move_on_after(WAIT_MS / 1_000):
                await download.done.wait()
        if download.items is None:
            cause = self.problem(download) or f"{download.name} is slow to arrive"
            raise Unavailable(f"archived records cannot be read: {cause}; try again", reason=ARCHIVE)
        return download.items

    async def _download(self, run: dict[Blob, Download], cluster_id: str, decode: Decode) -> None:
        first = next(iter(run.values()))
        try:
            if self._store is None:
                raise OSError(f"this node needs --archive for {first.name}")
            async with self._slots:
                decoded = list(map(decode, await self._store.read(cluster_id, list(run))))
            for new, items in zip(run.values(), decoded, strict=True):
                new.items, new.cause = items, ""
            self.downloaded_bytes += sum(each.stored_bytes for each in run)
            self._latencies_ns.append(self._clock.monotonic_ns() - first.time_ns)
        except (OSError, msgspec.DecodeError) as error:
            if len(run) > 1:  # one blob's damage must not keep readers from its neighbours
                for blob, new in run.items():
                    self._tasks.spawn("archive/download", self._download, {blob: new}, cluster_id, decode)
                return
            self._fail(first, str(error))
        for blob, new in run.items():
            self._finish(blob, new)

    def _finish(self, blob: Blob, new: Download) -> None:
        new.time_ns = self._clock.monotonic_ns()
        self._resize(new, BLOB_BYTES + (blob.size_bytes + ITEM_BYTES * len(new.items) if new.items else 0))
        if 2 * self._unread_bytes >= CACHE_BYTES:
            for old in [key for key, each in self._ended.items() if self._is_stale(each, new.time_ns)]:
                self._evict(old)
        self._make_room(new.size_bytes)
        self._ended[blob] = self._running.pop(blob)
        self._size_bytes += new.size_bytes
        new.done.set()
        while new.waiters:
            new.waiters.popitem()[0]()

    def _make_room(self, size_bytes: int) -> None:
        if self._size_bytes + size_bytes <= CACHE_BYTES:
            return
        now_ns, most_bytes = self._clock.monotonic_ns(), HELD_BYTES if self._may_grow() else CACHE_BYTES
        held_bytes = sum(each.size_bytes for each in self._ended.values() if each.held_ns > now_ns)
        unheld = (blob for blob, each in list(self._ended.items()) if each.held_ns <= now_ns)
        while self._ended and self._size_bytes + size_bytes > min(CACHE_BYTES + held_bytes, most_bytes):
            self._evict(next(unheld, None) or next(iter(self._ended)))
        if held_bytes and not self._is_shrinking:
            self._is_shrinking = True
            self._tasks.spawn("archive/shrink", self._shrink)

    async def _shrink(self) -> None:
        await self._clock.sleep_ms(UNREAD_MS)
        self._is_shrinking = False
        self._make_room(0)

    def _is_stale(self, download: Download, now_ns: int) -> bool:
        """Its reader has left, and it must not keep others from reading ahead."""
        return not download.is_read and now_ns - download.time_ns > UNREAD_MS * NS_PER_MS

    def _resize(self, download: Download, size_bytes: int) -> None:
        self._unread_bytes += size_bytes - download.size_bytes
        download.size_bytes = size_bytes

    def _evict(self, blob: Blob) -> Download:
        self.mark_read(download := self._ended.pop(blob))
        self._size_bytes -= download.size_bytes
        return download
