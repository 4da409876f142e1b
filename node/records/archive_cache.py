"""A node's downloads from the archive, which its partitions share.

The archive is an object store, and holds a partition's old batches in blobs called extents.
A `Source` says which blob to download.

An extent is downloaded whole, while a consumer may take a few records from each of many partitions in turn. With
plain LRU eviction, every such fetch would download a whole extent again. So each download is in a pool:

    running   on its way
    ahead     read ahead, and no reader has reached it yet
    held      a reader is expected to come back for more of it
    spare     finished, abandoned or failed, and kept only in case another reader wants it

Once the cache exceeds CACHE_BYTES, spare downloads are evicted. Ahead and held ones are evicted only above
GROWN_BYTES, or when the node is short of memory. They become spare after a timeout, because readers do not say
when they leave.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence

from msgspec import Struct

from node.records.archive_downloads import DOWNLOADS_MAX, Download, Downloader, Source
from replication.runtime.environment import NS_PER_MS, Clock, ObjectStore, Tasks

CACHE_BYTES = 64 << 20
GROWN_BYTES = 512 << 20
BLOB_BYTES = 16 << 10
"""An overhead that is added to the size of each cached blob, which bounds their number."""
ITEM_BYTES = 200
"""The memory for a decoded batch or extent, beside its bytes."""
SHORT_HOLD_MS = 30_000
LONG_HOLD_MS = 300_000
"""As long as a Kafka consumer may take between two polls by default."""
EXPIRY_INTERVAL_MS = 10_000
RETRY_MS = 500
LATENCY_MS_PER_DOWNLOAD = 4
"""Read-ahead runs about one concurrent download per this many milliseconds of the store's latency. That is enough
to hide the latency, and more would take the CPU from other clients.
"""


class _Slot(Struct):
    download: Download
    pool: _Pool
    size_bytes: int
    deadline_ns: int = 0


class _Pool:
    def __init__(self) -> None:
        self.slots: OrderedDict[Download, _Slot] = OrderedDict()  # the next to evict first
        self.size_bytes = 0

    def add(self, slot: _Slot) -> None:
        slot.pool = self
        self.slots[slot.download] = slot
        self.size_bytes += slot.size_bytes

    def remove(self, slot: _Slot) -> None:
        del self.slots[slot.download]
        self.size_bytes -= slot.size_bytes

    def take(self, slot: _Slot) -> None:
        """Move a slot from its current pool to the end of this one."""
        slot.pool.remove(slot)
        self.add(slot)

    def oldest(self) -> _Slot:
        return next(iter(self.slots.values()))


class ArchiveCache:
    def __init__(
        self, store: ObjectStore | None, tasks: Tasks, clock: Clock, may_grow: Callable[[], bool]
    ) -> None:
        self.downloader = Downloader(store, tasks, clock, self._on_download_ended)
        self._tasks = tasks
        self._clock = clock
        self._may_grow = may_grow
        self._slots: dict[Source, _Slot] = {}
        self._running = _Pool()
        self._ahead = _Pool()
        self._held = _Pool()
        self._spare = _Pool()
        self._awaited: set[Download] = set()  # the running downloads that a reader has asked for
        self._is_expiring = False

    @property
    def downloaded_bytes(self) -> int:
        return self.downloader.downloaded_bytes

    @property
    def room_bytes(self) -> int:
        """How much more can be downloaded without evicting what readers still need."""
        needed_bytes = self._running.size_bytes + self._ahead.size_bytes + self._held.size_bytes
        return max(0, self._limit_bytes - needed_bytes)

    def peek(self, source: Source) -> Download | None:
        slot = self._slots.get(source)
        return None if slot is None else slot.download

    def get(self, source: Source, following: Sequence[Source] = ()) -> Download:
        """Return a source's download, starting one unless it is cached, running or has just failed.

        A new request to the store also fetches as many of `following` as are adjacent and fit into the cache.
        """
        slot = self._slots.get(source)
        if slot is None:
            slot = self._start(source, following)
        elif self._is_due_for_retry(slot):
            self._evict(slot)
            slot = self._start(source, following=(), cause=slot.download.cause)
        if slot.pool is self._running:
            self._awaited.add(slot.download)
        return slot.download

    def read_ahead(self, source: Source, following: Sequence[Source]) -> None:
        """Like `get`, but only if that saves time and costs other readers nothing."""
        if source in self._slots or not self._has_room_ahead():
            return
        # For a store with a low latency this is 0 or less, so nothing is read ahead.
        useful_downloads = self.downloader.latency_ms // LATENCY_MS_PER_DOWNLOAD - 1
        if len(self._running.slots) < min(useful_downloads, DOWNLOADS_MAX):
            self._start(source, following)

    def hold(self, download: Download, duration_ms: int) -> None:
        """Record a read, and keep the download for this long from now. With 0, it becomes spare."""
        if download.first_read_ns is None:
            download.first_read_ns = self._clock.monotonic_ns()
        slot = self._slots.get(download.source)
        if slot is None or slot.download is not download:  # evicted before its reader ran
            return
        if duration_ms:
            self._reserve(slot, self._held, duration_ms)
        else:
            self._spare.take(slot)

    def leave(self, source: Source) -> float | None:
        """Note that a reader has moved on from a source, and make its download spare.

        Returns the milliseconds since its first read. If it is uncached or unread, does nothing and returns None.
        """
        slot = self._slots.get(source)
        if slot is None or slot.download.first_read_ns is None:
            return None
        self._spare.take(slot)
        # Evict it first, so that a long replay does not flush the rest of the cache.
        self._spare.slots.move_to_end(slot.download, last=False)
        return (self._clock.monotonic_ns() - slot.download.first_read_ns) / NS_PER_MS

    @property
    def _limit_bytes(self) -> int:
        return GROWN_BYTES if self._may_grow() else CACHE_BYTES

    @property
    def _size_bytes(self) -> int:
        return self._ahead.size_bytes + self._held.size_bytes + self._spare.size_bytes

    def _has_room_ahead(self) -> bool:
        """Read-ahead stops at half of CACHE_BYTES, or once readers need half of the current limit."""
        unread_bytes = self._running.size_bytes + self._ahead.size_bytes
        return unread_bytes < CACHE_BYTES // 2 and self.room_bytes > self._limit_bytes // 2

    def _is_due_for_retry(self, slot: _Slot) -> bool:
        # `items` has the decoded contents, and is None until the download has succeeded.
        has_failed = slot.download.items is None and slot.pool is not self._running
        return has_failed and self._clock.monotonic_ns() >= slot.download.ended_ns + RETRY_MS * NS_PER_MS

    def _start(self, source: Source, following: Sequence[Source], cause: str = "") -> _Slot:
        """Start one request to the store. For a retry, `cause` says why the previous download failed."""
        downloads = [self._add_running(source, cause)]
        for later in following:
            if later in self._slots or not later.follows(downloads[-1].source) or not self._has_room_ahead():
                break
            downloads.append(self._add_running(later))
        self.downloader.start(downloads)
        return self._slots[source]

    def _add_running(self, source: Source, cause: str = "") -> Download:
        download = Download(source, self._clock.monotonic_ns(), cause)
        slot = _Slot(download, self._running, source.contents.blob.size_bytes)
        self._slots[source] = slot
        self._running.add(slot)
        return download

    def _on_download_ended(self, download: Download) -> None:
        """Move an ended download out of the running pool. It is kept even if it alone exceeds the limit."""
        slot = self._slots[download.source]
        self._running.remove(slot)
        slot.size_bytes = _memory_bytes(download)
        self._make_room(slot.size_bytes)
        self._spare.add(slot)  # `_reserve` can only move a slot that is in a pool
        if download.items is not None:  # it succeeded; a failed one stays spare
            pool = self._held if download in self._awaited else self._ahead
            self._reserve(slot, pool, SHORT_HOLD_MS)
        self._awaited.discard(download)

    def _reserve(self, slot: _Slot, pool: _Pool, duration_ms: int) -> None:
        pool.take(slot)
        slot.deadline_ns = self._clock.monotonic_ns() + duration_ms * NS_PER_MS
        if not self._is_expiring:
            self._is_expiring = True
            self._tasks.spawn("archive/expire", self._expire)

    async def _expire(self) -> None:
        while self._ahead.slots or self._held.slots:
            await self._clock.sleep_ms(EXPIRY_INTERVAL_MS)
            now_ns = self._clock.monotonic_ns()
            for slot in [*self._ahead.slots.values(), *self._held.slots.values()]:
                if slot.deadline_ns <= now_ns:
                    self._spare.take(slot)
            self._make_room(new_bytes=0)
        self._is_expiring = False

    def _make_room(self, new_bytes: int) -> None:
        # Above CACHE_BYTES, evict spare downloads, but keep about half that size of them: they serve redeliveries,
        # and readers that follow each other.
        while self._size_bytes + new_bytes > CACHE_BYTES and self._spare.size_bytes > CACHE_BYTES // 2:
            self._evict(self._spare.oldest())
        # Above the hard limit, evict from every pool, beginning with the least needed.
        limit_bytes = self._limit_bytes
        for pool in (self._spare, self._ahead, self._held):
            while pool.slots and self._size_bytes + new_bytes > limit_bytes:
                self._evict(pool.oldest())

    def _evict(self, slot: _Slot) -> None:
        slot.pool.remove(slot)
        del self._slots[slot.download.source]


def _memory_bytes(download: Download) -> int:
    if download.items is None:
        return BLOB_BYTES
    return BLOB_BYTES + download.source.contents.blob.size_bytes + ITEM_BYTES * len(download.items)
