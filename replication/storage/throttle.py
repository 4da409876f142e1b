"""The disk budget of background work, and the rate limit for replicas that are being added.

Flushes, compaction, scrubbing, moves and catch-up work in steps, each small enough to delay a client's write only
briefly (`step_size.py`). They never stop, so they get the bandwidth that clients leave. New replicas also share
one rate limit per node. Both limits can change at any time, and excess traffic is delayed, not dropped.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager

import trio

from plait.common.token_bucket import NS_PER_S, TokenBucket
from replication.machine.interface import Entry
from replication.runtime.environment import NS_PER_MS, Clock
from replication.storage.entry_batch import payload_bytes_of
from replication.storage.settings import STEP_BYTES_MIN
from replication.storage.step_size import STEP_BYTES_MAX, StepSize

HURRY_NS = 2 * NS_PER_S
"""How long `Throttle.hurry` lasts. A leader repeats it with each snapshot offer."""
STEP_SHARES_MAX = 4
"""Nodes (shards) that share a disk each get a part of its smallest step, which is split into at most this many.

Tinier steps would waste the disk's IOPS.
"""

FLUSH_LOAD_PERCENT = 125
"""See `load_percent` of `Job`. A flush must outpace the WAL, to end before the next WAL file is full."""
COMPACTION_LOAD_PERCENT = 100
TRANSFER_LOAD_PERCENT = 10

Key = tuple[int, ...]
"""Identifies the destination of throttled data, such as (group, replica). Each may have one chunk waiting."""


class RateLimiter:
    """Assigns send times to chunks, from a token bucket without a burst that follows a changing limit."""

    def __init__(self, bytes_per_s: Callable[[], int | None]) -> None:
        """Create the limiter. `bytes_per_s` returns the current limit, or None for unlimited."""
        self._bytes_per_s = bytes_per_s
        self._bucket: TokenBucket | None = None

    def chunk_bytes(self, max_bytes: int) -> int:
        """Return the chunk size to use: one second's worth of bytes, at most `max_bytes`."""
        rate = self._bytes_per_s()
        return max_bytes if rate is None else min(max_bytes, rate)

    def wait_ns(self, now_ns: int) -> int:
        """Return how long a new chunk would have to wait."""
        rate = self._bytes_per_s()
        if rate is None:
            self._bucket = None
            return 0
        self._bucket = self._bucket or TokenBucket(rate, now_ns, burst_ms=0)
        self._bucket.set_rate(rate, now_ns)
        return self._bucket.take(0, now_ns)

    def reserve(self, size_bytes: int, now_ns: int) -> int:
        """Reserve bandwidth for a chunk and return its send time. The reservation counts even if unused."""
        at_ns = now_ns + self.wait_ns(now_ns)
        if self._bucket is not None:
            self._bucket.take(size_bytes, now_ns)
        return at_ns

    def refund(self, size_bytes: int) -> None:
        """Release the unused bytes of a reservation."""
        if self._bucket is not None:
            self._bucket.refund(size_bytes)


class Throttle:
    """Paces a node's background work."""

    def __init__(self, clock: Clock, step_bytes: int = STEP_BYTES_MIN, shards: int = 1) -> None:
        """`step_bytes` is the smallest step for a whole disk, and `shards` is how many nodes share that disk."""
        self.move_bytes_per_s: Callable[[], int | None] = lambda: None
        """Returns the rate limit for new replicas, or None for no limit."""
        self.rate = RateLimiter(lambda: self.move_bytes_per_s())  # `move_bytes_per_s` is replaced later
        self.delay_ms: Callable[[], int | None] = lambda: None
        """Returns the budget: the delay that background work may add to a write, or None for no limit."""
        self.wal_bytes: Callable[[], int] = lambda: 0
        """Returns the total bytes written to the write-ahead log (WAL)."""
        self.is_low_on_space: Callable[[], bool] = lambda: False
        self.is_backlogged: Callable[[], bool] = lambda: False
        """Returns whether too many entries wait in memory for the WAL or for a flush."""
        self.shards = shards
        self._step_bytes = step_bytes // min(shards, STEP_SHARES_MAX)
        self.reads = StepSize(self._step_bytes)
        self.writes = Window(self, StepSize(self._step_bytes))
        self._windows: dict[int, Window] = {}
        self._hurry_until_ns = clock.monotonic_ns()
        self._catching_up_until_ns = clock.monotonic_ns()
        self.clock = clock
        self._waiting: dict[Key, None] = {}  # the set of keys that have a chunk waiting in `acquire`
        self.sent_bytes = 0
        """Total bytes that passed through `acquire`."""

    async def acquire(self, key: Key, size_bytes: int) -> bool:
        """Wait until a chunk may be sent. Return False immediately if `key` already has a chunk waiting."""
        if key in self._waiting:
            return False
        self._waiting[key] = None
        try:
            await self.clock.sleep_until(self.rate.reserve(size_bytes, self.clock.monotonic_ns()))
        finally:
            del self._waiting[key]
        self.sent_bytes += size_bytes
        return True

    def window(self, node: int) -> Window:
        """Return the window for catch-up traffic to a node's disk."""
        if node not in self._windows:
            self._windows[node] = Window(self, StepSize(self._step_bytes))
        return self._windows[node]

    def hurry(self) -> None:
        """Lift the budget for all snapshot transfers and flushes for a while.

        An urgent transfer may be queued behind any of them.
        """
        self._hurry_until_ns = self.clock.monotonic_ns() + HURRY_NS

    def is_hurried(self) -> bool:
        return self.clock.monotonic_ns() < self._hurry_until_ns

    def on_catch_up(self, now_ns: int) -> None:
        """Record that a leader has sent this node only some of the committed entries that it lacks."""
        self._catching_up_until_ns = now_ns + NS_PER_S

    def is_catching_up(self, now_ns: int) -> bool:
        return now_ns < self._catching_up_until_ns

    def record(self, size: StepSize, size_bytes: int, began_ns: int) -> None:
        """Adjust `size` after a step that ends now."""
        delay_ms = self.delay_ms()
        if delay_ms is not None:
            size.record(size_bytes, self.clock.monotonic_ns() - began_ns, delay_ms * NS_PER_MS)


class Window:
    """Keeps about one step of background writes in flight to a disk. Writers take turns in arrival order."""

    def __init__(self, throttle: Throttle, size: StepSize) -> None:
        self._throttle = throttle
        self._size = size
        self._queue = trio.StrictFIFOLock()
        self._freed = trio.Event()
        self._in_flight_bytes = 0

    @property
    def size_bytes(self) -> int:
        return self._size.current_bytes(self._throttle.clock.monotonic_ns())

    @asynccontextmanager
    async def turn(self, size_bytes: int) -> AsyncIterator[None]:
        """Wait until `size_bytes` fit into the window. The `with` block must last until they are synced."""
        window_bytes_before = self.size_bytes
        async with self._queue:
            # A write that is larger than the window goes ahead once nothing else is in flight.
            while self._in_flight_bytes and self._in_flight_bytes + size_bytes > self.size_bytes:
                self._freed = trio.Event()
                await self._freed.wait()
        self._in_flight_bytes += size_bytes
        began_ns = self._throttle.clock.monotonic_ns()
        try:
            yield
            # Use this write's duration to adjust the window, unless the window has been resized meanwhile. The
            # measured step is all that is in flight, including the other writers' bytes.
            if self.size_bytes == window_bytes_before:
                self._throttle.record(self._size, self._in_flight_bytes, began_ns)
        finally:
            self._in_flight_bytes -= size_bytes
            self._freed.set()


class Job:
    """One piece of background work on the local disk."""

    def __init__(
        self, throttle: Throttle, load_percent: int = 0, is_urgent: Callable[[], bool] = lambda: False
    ) -> None:
        """`load_percent` lets the job keep up with the clients' writes.

        Each step is at least that percentage of the bytes that the WAL has written since the previous step.

        The budget does not apply while the job `is_urgent`.
        """
        self._throttle = throttle
        self._load_percent = load_percent
        self._is_urgent = is_urgent
        self._wal_bytes_at_read = throttle.wal_bytes()
        self._wal_bytes_at_write = throttle.wal_bytes()
        self._read_floor_bytes = 0  # the least that the next read needs, to keep up with the WAL
        self.boost = 1
        """Multiplies the size of writes. A snapshot's receiver raises it if it does not gain on the leader."""

    @property
    def is_paced(self) -> bool:
        return self._throttle.delay_ms() is not None and not self._is_urgent()

    @property
    def read_bytes(self) -> int:
        """The most that the next read should ask for."""
        if not self.is_paced:
            return STEP_BYTES_MAX
        size_bytes = self._throttle.reads.current_bytes(self._throttle.clock.monotonic_ns())
        return max(size_bytes, self._read_floor_bytes)

    @property
    def write_bytes(self) -> int:
        """The size of the next write, if the job is paced."""
        size_bytes = self.boost * self._throttle.writes.size_bytes
        return min(max(size_bytes, self._keep_up_bytes(self._wal_bytes_at_write)), STEP_BYTES_MAX)

    async def read(self, read: Callable[[int], Awaitable[list[Entry]]], max_bytes: int) -> list[Entry]:
        """Call `read` with the size of a step."""
        began_ns = self._throttle.clock.monotonic_ns()
        entries = await read(min(max_bytes, self.read_bytes))
        self.record_read(entries, began_ns)
        return entries

    def record_read(self, entries: Sequence[Entry], began_ns: int) -> None:
        self._read_floor_bytes = self._keep_up_bytes(self._wal_bytes_at_read)
        self._wal_bytes_at_read = self._throttle.wal_bytes()
        self._throttle.record(self._throttle.reads, payload_bytes_of(entries), began_ns)

    async def write(self, write_and_sync: Callable[[], Awaitable[None]], size_bytes: int) -> None:
        self._wal_bytes_at_write = self._throttle.wal_bytes()
        async with self._throttle.writes.turn(size_bytes):
            await write_and_sync()

    def _keep_up_bytes(self, wal_bytes: int) -> int:
        """Return `load_percent` of the bytes that the WAL has written since its total was `wal_bytes`."""
        return (self._throttle.wal_bytes() - wal_bytes) * self._load_percent // 100
