"""The write-ahead log (WAL) writer, with group commit across all Raft groups of a node.

Appends queue up while the previous block syncs, then go to disk as one block with one write and one fdatasync. A
full file is passed to `on_full` and replaced by a preallocated spare. A failed write or sync is fatal and never
retried: all pending appends fail and `run` raises StorageFailed.

A *seal* is an empty block that shows recovery that all earlier blocks were synced. A block's *echo* repeats the
group ids of the blocks before it, so that recovery knows whom a corrupt block affects.

A write starts in one of two places. Usually `append` schedules it for the end of the current turn. Otherwise the
task `run` starts it. That task also rotates the files and writes the seals.

On a disk without room for a spare of the usual size, a *small spare* stands in. Taking or installing a snapshot
needs a rotation, and a node with a full disk must be able to do both.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Protocol

import structlog
import trio
from msgspec import Struct, field

from replication.runtime.environment import DISK_FULL, Buffer, Environment, File
from replication.runtime.turn import Stage
from replication.storage.commit_delay import CommitDelay
from replication.storage.damage import WAL_CLOSED, StorageFailed
from replication.storage.kept_wal import Block, WalLayout
from replication.storage.settings import StorageSettings
from replication.storage.wal_format import (
    BLOCK_HEADER_BYTES,
    ECHO_BLOCKS,
    ECHO_DELETED,
    FILE_HEADER_POSITIONS,
    FIRST_BLOCK,
    FLAG_SEAL,
    RECORD_BYTES,
    SECTOR_BYTES,
    BlockHeader,
    Echo,
    FileHeader,
    align,
    encode_block,
    encode_echo,
    encode_file_header,
)

FOLDER = "wal"
WAL_BLOCK_RECORDS = 2048
"""Maximum records per group commit. Bounds the event loop time spent on one block."""
JOIN_PARTS = 64
"""A write with more small buffers than this joins them, because the kernel handles few large buffers faster."""
JOIN_BELOW_BYTES = 2048
"""Average buffer size below which buffers are joined."""
SMALL_BLOCK_BYTES = 32 * 1024
"""After a block below this size, zeros are written ahead. The next blocks overwrite them, and sync about
twice as fast, because the file system has no metadata to update.
"""
_ZEROS_AHEAD = memoryview(bytes(256 * 1024))
NO_ZEROS_BYTES = 64 * 1024
"""Distance after a block of large payloads within which no zeros are written. They would double the writes."""
DEFERRED_BYTES_MAX = 16 * 1024
"""Size of the deferred appends at which they are written without waiting for another append."""
SMALL_FILE_BYTES = 512 * 1024
"""WAL file size on a nearly full disk, unless that is more than a quarter of the usual size."""
SPARE_RETRY_MS = 1_000
"""Delay before retrying to preallocate the next file on a full disk."""

SLOW_SYNC_MS = 1_000
"""A write and sync that takes this long is counted and logged, because it delays every publish."""

_logger = structlog.get_logger("plait.storage")

Done = Callable[[Exception | None], None]


class Log(Protocol):
    """The part of GroupLog that the WAL writer uses."""

    group: int

    def assign_file(self, number: int, last_index: int) -> None:
        """Record that entries up to `last_index` (0 for none) go to WAL file `number`."""


class Append(Struct, eq=False):
    """Records that are written to the WAL atomically."""

    log: Log | None
    """None for a barrier, which writes nothing."""
    table: list[bytes]
    """The encoded headers of its records, which a block stores before all payloads."""
    records: int
    payloads: Sequence[Buffer] = ()
    payload_bytes: int = 0
    last_index: int = 0
    """The log index of its last entry, or 0 if it has no entries."""
    done: Done | None = None
    deletes: bool = False
    """Whether it deletes the Raft group."""

    @property
    def size_bytes(self) -> int:
        """Encoded size in a WAL block."""
        return self.records * RECORD_BYTES + self.payload_bytes


class FirstBlock(Struct):
    """The last recovered block, rewritten with the same sequence number at the start of the next file.

    The previous process may have failed to sync this block, so recovery may have read it only from the page cache.
    """

    groups: tuple[int, ...] = ()
    records: int = 0
    table: list[bytes] = field(default_factory=list)
    payloads: list[Buffer] = field(default_factory=list)
    payload_bytes: int = 0


class Spare(Struct, frozen=True):
    """A preallocated file that will become a WAL file."""

    file: File
    name: str
    size_bytes: int


class Wal:
    """Appends blocks to the WAL, starting at the end that recovery found."""

    __slots__ = (
        "_closing",
        "_deferred",
        "_deferred_bytes",
        "_delay",
        "_echo",
        "_ended",
        "_entries",
        "_environment",
        "_file",
        "_free_space",
        "_header",
        "_idle",
        "_large_blocks",
        "_next",
        "_on_full",
        "_pending",
        "_position",
        "_rotate_through",
        "_save_manifest",
        "_sealed",
        "_seed",
        "_seq",
        "_settings",
        "_size_bytes",
        "_spare",
        "_spare_borrowers",
        "_spare_taken",
        "_spares",
        "_started",
        "_wake",
        "_writing",
        "_written_ns",
        "_zeros_from",
        "allocated_bytes",
        "blocks_written",
        "bytes_written",
        "closed",
        "disk_full",
        "failed",
        "lacks_room",
        "layouts",
        "make_room",
        "may_block_loop",
        "on_disk_full",
        "queued_bytes",
        "slow_syncs",
        "sync_began_ns",
        "sync_ns",
        "synced_seq",
    )

    def __init__(
        self,
        environment: Environment,
        settings: StorageSettings,
        next_header: FileHeader,
        on_full: Callable[[int], None],
        free_space: Callable[[], bool],
        save_manifest: Callable[[], Awaitable[None]],
    ) -> None:
        """`next_header` is the header of the writer's first file, apart from the salt.

        `free_space` deletes the ballast when the disk is full and returns whether it freed anything.
        """
        self._environment = environment
        self._settings = settings
        self._next = next_header
        self._echo: Echo = ()
        self._on_full = on_full
        self._free_space = free_space
        self._save_manifest = save_manifest
        self._pending: deque[Append] = deque()
        self._deferred: list[Append] = []  # these follow the pending appends
        self._deferred_bytes = 0  # deferred since the last write began, so a hung disk soon reaches the limit
        self._wake = trio.Event()
        self._ended = trio.Event()
        self._closing = False
        self.closed = False  # whether `run` has finished cleanly
        self.may_block_loop = False
        """Whether a small block may be synced on the event loop, although a hung disk would then block it."""
        self._started = False
        self._idle = False  # whether `run` is waiting, so that a turn may start a write
        self._writing = False  # whether a write is in flight or scheduled for the end of the turn
        self._written_ns = 0
        self._delay = CommitDelay()  # on a slow disk, briefly holds a write back so that more appends share it
        self._zeros_from = 0  # only a block that ends after this position is followed by zeros
        self._sealed = True  # no block needs a seal yet
        self._file: File | None = None
        self._header = next_header
        self._seed = 0  # the current file's initial value for checksums
        self._position = 0
        self._size_bytes = 0  # of the current file
        self._entries = 0  # records in the current file
        self._seq = next_header.previous_seq  # the sequence number of the last block
        self._spare: Spare | None = None
        self._spares = 0  # counts the spare files, to give each a new name
        self._spare_taken = trio.Event()
        self._spare_borrowers = 0
        self._rotate_through = 0  # the highest file number for which `rotate` was called
        self._large_blocks: list[Block] = []  # this file's blocks whose payloads a flush may leave in place
        self.layouts: dict[int, WalLayout] = {}
        """Where each closed file's large payloads are, by file number, until its flush (kept_wal.py)."""
        self.on_disk_full: Callable[[], None] = lambda: None
        """Called when a requested rotation cannot happen, because not even a small spare fits on the disk."""
        self.make_room: Callable[[int], None] = lambda size_bytes: None
        """Tries to free this many bytes for a small spare (blocking)."""
        self.lacks_room: Callable[[], bool] = lambda: False
        """Returns whether a flush may not fit on the disk. A rotation then frees all the room that it can."""
        self.failed: StorageFailed | None = None
        self.disk_full = False
        """True while the disk is too full for a spare of the usual size."""
        self.allocated_bytes = 0  # the initial size of the current file
        self.synced_seq = 0
        """Sequence number of the last non-empty block that this process has synced."""
        self.queued_bytes = 0  # payloads that wait to be synced
        self.bytes_written = 0
        self.blocks_written = 0
        self.sync_ns = 0  # the total time spent writing and syncing blocks
        self.sync_began_ns = 0
        """Start time of the sync in flight, or 0 if there is none."""
        self.slow_syncs = 0  # those that took at least SLOW_SYNC_MS

    @property
    def number(self) -> int:
        """Number of the current WAL file, or of the first one before `start`."""
        return self._header.number

    @property
    def has_work(self) -> bool:
        """Whether a write is queued or in flight."""
        return self.failed is None and bool(self._pending or self.sync_began_ns)

    @property
    def can_rotate(self) -> bool:
        """Whether a spare file is ready, or the disk has room for one."""
        return self._spare is not None or not self.disk_full

    @property
    def has_unused_room(self) -> bool:
        """Whether a rotation to a small file would free disk space."""
        return self.allocated_bytes - self._position > self._small_file_bytes()

    def has_queued(self, size_bytes: int) -> bool:
        """Return whether at least this many bytes wait to be written."""
        total_bytes = 0
        for item in self._pending:
            total_bytes += item.size_bytes
            if total_bytes >= size_bytes:
                return True
        return False

    def append(self, item: Append) -> None:
        """Queue records for the next group commit. `item.done` is called on the event loop, in append order.

        If the WAL has already failed, `item.done` is called immediately with the error.
        """
        if self.failed is not None:
            if item.done is not None:
                item.done(self.failed)
            return
        if self._delay.is_on and item.log is not None:
            is_disk_idle = not (self._writing or self._pending)
            self._delay.on_append(item.log.group, self._environment.clock.monotonic_ns(), is_disk_idle)
        if self._deferred:
            self._pending += self._deferred
            self._deferred.clear()
        self._pending.append(item)
        self.queued_bytes += item.payload_bytes
        if not self._writing:
            self._write_soon()

    def defer(self, item: Append) -> bool:
        """Queue records that a crash may lose, to be written with the next `append`. `item.done` is not called.

        Return True if they were deferred. If too many bytes are deferred already, `append` them instead, with
        their `done`, and return False.
        """
        self._deferred_bytes += item.size_bytes
        if self._deferred_bytes > DEFERRED_BYTES_MAX or self.failed is not None:
            self.append(item)
            return False
        item.done = None
        self._deferred.append(item)
        self.queued_bytes += item.payload_bytes
        return True

    def clip(self, log: Log, index: int) -> None:
        """Cap the last index of a log's pending appends after a truncation at `index`."""
        for item in (*self._pending, *self._deferred):
            if item.log is log:
                item.last_index = min(item.last_index, index)

    async def barrier(self) -> None:
        """Return when everything appended so far is synced. Raises StorageFailed."""
        synced = trio.Event()
        self.append(Append(log=None, table=[], records=0, done=lambda _: synced.set()))
        await synced.wait()
        if self.failed is not None:
            raise self.failed

    def rotate(self, number: int) -> None:
        """Request early rotation of the non-empty file `number`, as soon as a spare file is ready."""
        self._rotate_through = max(self._rotate_through, number)
        self._wake.set()

    def stagger(self, node_id: int) -> None:
        """End the current file early, by an amount that differs between neighbouring nodes.

        Replicas that start together write the same bytes. They would all rotate at once, which stops commits.
        """
        quarters = 4 - (node_id - 1) % 3  # nodes 1, 2 and 3 use 4, 3 and 2 quarters of the file
        self._size_bytes = max(self._position, align(self._size_bytes * quarters // 4))

    async def close(self) -> None:
        """Write pending appends, mark them as synced on disk, then wait for `run` to finish."""
        self._closing = True
        if self._deferred:
            self.append(self._deferred.pop())  # this also queues the deferred appends before it
        self._wake.set()
        if self._started:
            await self._ended.wait()
        else:
            await self.run()
        file = self._file
        self._file = None
        if file is not None and not self._writing:  # a write outlives a cancelled `run`
            await self._environment.tasks.offload("wal", file.close)

    async def start(self, first: FirstBlock | None, echo: Echo, *, is_small: bool = False) -> None:
        """Create this process's first WAL file, starting with block `first` if given. Raises OSError.

        With `is_small`, the file leaves most of a nearly full disk's room to others.
        """
        self._echo = echo
        min_bytes = FIRST_BLOCK
        if first is not None:
            block_bytes = BLOCK_HEADER_BYTES + first.records * RECORD_BYTES + first.payload_bytes
            min_bytes += align(block_bytes + self._echo_bytes())
        await self._open_next(min_bytes, first, is_small=is_small)

    async def run(self) -> None:
        """Write until closed. Raises StorageFailed."""
        if self._started:
            return  # `close` ran before this task started
        self._started = True
        try:
            while await self._wait_for_work():
                if not self._pending and not self._rotation_due():
                    await self._write_seal()  # appends that arrive during the seal are still written
                    continue
                has_started = self._start_write()
                if not has_started:  # the file must be rotated first
                    self._on_full(await self._rotate())
            self.closed = True
            self.failed = StorageFailed(WAL_CLOSED)  # makes later appends fail
        except OSError as error:
            raise self.fail(error)
        finally:
            self._ended.set()

    async def keep_spare(self) -> None:
        """Keep the next WAL file preallocated until cancelled. Raises StorageFailed."""
        while True:
            self._spare_taken = trio.Event()
            if not self.spare_bytes and not self._spare_borrowers:
                await self._prepare_spare()
                self._wake.set()
            if self.disk_full:
                with trio.move_on_after(SPARE_RETRY_MS / 1e3):
                    await self._spare_taken.wait()
            else:
                await self._spare_taken.wait()

    @property
    def spare_bytes(self) -> int:
        """The space that `lend_spare` would free. It does not lend a small spare."""
        usual_bytes = self._settings.wal_file_bytes
        return usual_bytes if self._spare is not None and self._spare.size_bytes == usual_bytes else 0

    @asynccontextmanager
    async def lend_spare(self) -> AsyncIterator[None]:
        """Free the space of the next WAL file during the `with` block. Raises OSError."""
        self._spare_borrowers += 1
        try:
            if self.spare_bytes:
                await self._replace_spare(None)
            yield
        finally:
            self._spare_borrowers -= 1
            self._spare_taken.set()

    # ---- the writer

    async def _wait_for_work(self) -> bool:
        """Wait until a write, rotation or seal is left to this task. Return False once closed and sealed."""
        clock = self._environment.clock
        seal_after_ns = self._settings.seal_after_ms * 1_000_000
        while True:
            seal_in_ns = seal_after_ns
            # `until_ns` is 0 unless the commit delay is holding a write back.
            delay_ns = self._delay.until_ns - clock.monotonic_ns() if self._delay.until_ns else 0
            if delay_ns <= 0 and not self._writing:
                if self.failed is not None:
                    raise self.failed
                if self._pending or self._rotation_due():
                    return True
                if self._closing:
                    return not self._sealed  # only the final seal may be left
                idle_ns = clock.monotonic_ns() - self._written_ns
                seal_in_ns = seal_after_ns - idle_ns
                if seal_in_ns <= 0 and not self._sealed:
                    return True
            # Nothing is due. Sleep until woken, or until the delayed write or else the seal is due.
            if delay_ns > 0:
                wait_ns: float = delay_ns
            elif self._sealed:
                wait_ns = math.inf
            else:
                wait_ns = seal_in_ns
            self._wake = trio.Event()
            self._idle = True
            try:
                with trio.move_on_after(wait_ns / 1e9):
                    await self._wake.wait()
            finally:
                self._idle = False

    def _write_soon(self) -> None:
        """Write the pending appends at the end of this turn, or else let `run` do it."""
        self._writing = False
        if self._idle:
            # A scheduled write counts as `_writing`. If no turn is open, `turn.defer` returns False.
            self._writing = self._environment.turn.defer(Stage.WAL, self._write_at_turn_end)
        if not self._writing:
            self._wake.set()

    def _write_at_turn_end(self) -> None:
        self._writing = False
        has_started = False
        if self.failed is None and not self._delay.until_ns:
            has_started = self._start_write()
        if not has_started:
            self._wake.set()  # `run` handles a failure, a delay or a rotation

    def _rotation_due(self) -> bool:
        """Return whether a rotation was requested and a spare file is ready for it."""
        return (
            self._rotate_through >= self._header.number
            and self._position > FIRST_BLOCK
            and self._spare is not None
        )

    def _next_batch(self) -> list[Append] | None:
        """Dequeue at least one append for the next block, or return None if the file is full."""
        is_file_empty = self._position == FIRST_BLOCK
        if self._entries >= self._settings.wal_file_entries and not is_file_empty:
            return None
        free_bytes = self._size_bytes - self._position - BLOCK_HEADER_BYTES - self._echo_bytes()
        pending = self._pending
        batch: list[Append] = []
        size_bytes = 0
        records = 0
        while pending:
            size_bytes += pending[0].size_bytes
            records += pending[0].records
            if batch:
                if size_bytes > min(free_bytes, self._settings.wal_write_bytes) or records > WAL_BLOCK_RECORDS:
                    break
            # The first append needs only to fit into the file. An empty file takes it even if it must grow.
            elif size_bytes > free_bytes and not is_file_empty:
                return None
            batch.append(pending.popleft())
        return batch

    def _echo_bytes(self) -> int:
        size_bytes = 0
        for groups in self._echo:
            if groups is not None:  # None stands for a block whose groups are unknown
                size_bytes += 8 * (len(groups) + 1)  # a 64-bit word for each group id, and one for the block
        return size_bytes

    def _start_write(self) -> bool:
        """Start writing the next block. Return False if the file must be rotated first."""
        batch = None if self._rotation_due() else self._next_batch()
        if batch is None:
            return False
        groups = self._assign_file(batch)
        self._writing = True
        self._deferred_bytes = 0
        table: list[bytes] = []
        for item in batch:
            table += item.table
        if table:
            header, write = self._prepare_block(batch, table)
            may_block = self.may_block_loop and header.payload_bytes < SMALL_BLOCK_BYTES
            self._environment.tasks.submit(write, partial(self._on_written, batch, header, groups), may_block)
        else:  # only barriers
            self._finish_write(batch)
        return True

    def _on_written(
        self, batch: list[Append], header: BlockHeader, groups: tuple[int, ...], error: Exception | None
    ) -> None:
        if error is not None:
            self._pending.extendleft(reversed(batch))  # `fail` must notify these appends first
            self._writing = False
            self.fail(error)
            return
        if self._sealed:  # this is the first block since a seal, so `run` must start its timer for the next one
            self._wake.set()
        self._record_sync(header)
        self._advance(header, groups)
        self.synced_seq = self._seq
        self._finish_write(batch)

    def _finish_write(self, batch: list[Append]) -> None:
        try:
            for item in batch:
                if item.done is not None:
                    item.done(self.failed)  # a concurrent disk failure fails these appends too
        finally:
            self._writing = False
            if self._pending:
                self._write_soon()
            elif self._closing or self.failed is not None or self._rotation_due():
                self._wake.set()

    def _assign_file(self, batch: list[Append]) -> tuple[int, ...]:
        """Tell each log in the batch which WAL file its entries go to, and return the logs' group ids."""
        number = self._header.number
        groups: dict[int, None] = {}
        removed: set[int] = set()
        for item in batch:
            log = item.log
            if log is not None:
                log.assign_file(number, item.last_index)
                groups[log.group] = None
                if item.deletes:
                    removed.add(log.group)
        if removed:  # for the echo, flag the groups that this block deletes
            return tuple((group | ECHO_DELETED) if group in removed else group for group in groups)
        return tuple(groups)

    def _prepare_block(
        self, batch: list[Append], table: list[bytes], flags: int = 0
    ) -> tuple[BlockHeader, Callable[[], None]]:
        """Encode the next block. Return its header and a blocking function that writes and syncs it."""
        records = 0
        payload_bytes = 0
        payloads: list[Buffer] = []
        for item in batch:
            records += item.records
            payload_bytes += item.payload_bytes
            payloads += item.payloads
        echo_count, echo = encode_echo(self._echo)
        header = BlockHeader(
            flags, self._seq + 1, self._seq, self._position, records, echo_count, payload_bytes, table_crc=0
        )
        parts = encode_block(header, self._seed, table, echo, payloads)
        end = header.end
        # A flush may leave payloads of at least `keep_wal_entry_bytes` in this file, instead of copying them out.
        if payload_bytes >= self._settings.keep_wal_entry_bytes:  # the block may have such a payload
            self._large_blocks.append(Block(header, b"".join(table)))
        is_large_on_average = payload_bytes >= max(records, 1) * self._settings.keep_wal_entry_bytes
        if is_large_on_average:  # more large blocks are likely, so write no zeros for a while
            self._zeros_from = max(self._zeros_from, end + NO_ZEROS_BYTES)
        is_small = end - self._position < SMALL_BLOCK_BYTES
        if is_small and end > self._zeros_from:  # write zeros ahead, which makes the next syncs faster
            zeros_end = min(end + len(_ZEROS_AHEAD), self._size_bytes)  # not past the end of the file
            self._zeros_from = max(end, zeros_end)
            parts.append(_ZEROS_AHEAD[: self._zeros_from - end])
        assert self._file is not None, "no WAL file is open"
        self.sync_began_ns = self._environment.clock.monotonic_ns()
        return header, partial(_write_and_sync, self._file, parts, self._position)

    def _record_sync(self, header: BlockHeader) -> None:
        self._written_ns = self._environment.clock.monotonic_ns()
        took_ns = self._written_ns - self.sync_began_ns
        size_bytes = header.end - self._position
        self.queued_bytes -= header.payload_bytes
        self.bytes_written += size_bytes
        self.blocks_written += 1
        self.sync_ns += took_ns
        self._delay.on_synced(took_ns)
        self.sync_began_ns = 0
        if took_ns >= SLOW_SYNC_MS * 1_000_000:
            self.slow_syncs += 1
            _logger.warning("slow sync", ms=took_ns // 1_000_000, bytes=size_bytes, slow_syncs=self.slow_syncs)

    async def _write_seal(self) -> None:
        """Append an empty block, so that recovery does not take corruption before it for a torn write."""
        header, write = self._prepare_block(batch=[], table=[], flags=FLAG_SEAL)
        try:
            await self._environment.tasks.offload("wal", write)
            self._record_sync(header)
            self._advance(header, groups=())
        except OSError as error:
            if error.errno not in DISK_FULL:
                raise
            self.sync_began_ns = 0
            self._sealed = True  # no data is at risk, and the next file's header also acts as a seal

    def fail(self, error: Exception) -> StorageFailed:
        """Stop the WAL permanently, fail all pending appends and return the exception to raise."""
        if self.failed is None:
            self.failed = StorageFailed(f"this node's disk failed and nothing more is written: {error}")
            self.failed.__cause__ = error
        self._wake.set()
        pending = self._pending
        self._pending = deque()
        for item in pending:
            if item.done is not None:
                item.done(self.failed)
        return self.failed

    # ---- files

    async def _rotate(self) -> int:
        """Switch to the next WAL file and return the number of the closed one."""
        closed_number = self._header.number
        old_file = self._file
        old_end = self._position
        self._next = FileHeader(
            closed_number + 1,
            salt=0,
            previous_number=closed_number,
            previous_seq=self._seq,
            previous_end=self._position,
        )
        self.layouts[closed_number] = WalLayout(file_name(closed_number), self._position, self._large_blocks)
        self._large_blocks = []
        size_bytes = BLOCK_HEADER_BYTES
        if not self._rotation_due():  # the file is full, so the next one must fit the first pending append
            size_bytes += self._echo_bytes() + self._pending[0].size_bytes
        lacks_room = self.lacks_room()
        await self._open_next(FIRST_BLOCK + align(size_bytes), first=None, is_small=lacks_room)
        await self._save_manifest()  # before anything in the new file is acknowledged
        if old_file is not None:
            if lacks_room:
                await self._environment.tasks.offload("wal", partial(_trim, old_file, old_end))
            await self._environment.tasks.offload("wal", old_file.close)
        return closed_number

    async def _open_next(self, min_bytes: int, first: FirstBlock | None, *, is_small: bool = False) -> None:
        """Start the next WAL file with a size of at least `min_bytes`."""
        salt = self._environment.random.getrandbits(64)
        unsalted = self._next
        header = FileHeader(
            unsalted.number, salt, unsalted.previous_number, unsalted.previous_seq, unsalted.previous_end
        )
        spare = self._spare if self._spare is not None and min_bytes <= self._spare.size_bytes else None
        if spare is not None:
            self._spare = None
            self._spare_taken.set()
        self._seed = header.seed
        self._position = FIRST_BLOCK
        self._entries = 0
        self._zeros_from = 0
        parts = self._first_parts(first) if first is not None else []
        start = partial(self._start_file, header, min_bytes, is_small, spare, parts)
        self._file, self._size_bytes = await self._environment.tasks.offload("wal", start)
        self._header = header
        self.allocated_bytes = self._size_bytes
        # No seal is needed. The header records where the previous file ends, and this file got its final name
        # only after `first` was synced.
        self._sealed = True

    def _first_parts(self, first: FirstBlock) -> list[Buffer]:
        """Encode the recovered block that begins a new file, and advance past it."""
        count, echo = encode_echo(self._echo)
        header = BlockHeader(
            0, self._seq + 1, self._seq, FIRST_BLOCK, first.records, count, first.payload_bytes, table_crc=0
        )
        parts = encode_block(header, self._seed, first.table, echo, first.payloads)
        self._advance(header, first.groups)
        return parts

    def _advance(self, header: BlockHeader, groups: tuple[int, ...]) -> None:
        """Advance the write position and sequence number past a block."""
        self._position = header.end
        self._size_bytes = max(self._size_bytes, self._position)
        self._seq = header.seq
        self._entries += header.records
        self._echo = (groups, *self._echo)[:ECHO_BLOCKS]
        self._sealed = bool(header.flags & FLAG_SEAL)

    def _start_file(
        self,
        header: FileHeader,
        min_bytes: int,
        is_small: bool,
        spare: Spare | None,
        parts: list[Buffer],
    ) -> tuple[File, int]:
        """Write and sync a new file's header and first block, then rename the file durably (blocking)."""
        disk = self._environment.disk
        if spare is not None:
            file, name = spare.file, spare.name
            small_bytes = max(self._small_file_bytes(), min_bytes)
            if is_small and spare.size_bytes > small_bytes:
                _trim(file, small_bytes)
        else:
            file, name = self._create(f"{FOLDER}/{header.number:012d}.tmp", min_bytes, is_small)
        file.bypass_cache()  # filling the page cache costs several times the CPU of a large write
        # separate writes, so that one misdirected write cannot lose both copies
        for position in FILE_HEADER_POSITIONS:
            file.pwrite([encode_file_header(header)], position)
        if parts:
            file.pwrite(parts, FIRST_BLOCK)
        file.sync()
        disk.rename(name, file_name(header.number))
        disk.sync_folder(FOLDER)
        return file, file.size()

    def _create(self, name: str, min_bytes: int, is_small: bool) -> tuple[File, str]:
        """Preallocate a WAL file. On a full disk, try a small one, delete the ballast, and halve the size."""
        usual_bytes = max(self._settings.wal_file_bytes, min_bytes)
        size_bytes = max(self._small_file_bytes(), min_bytes)
        if usual_bytes > size_bytes and not is_small and (file := self._try_create(name, usual_bytes)):
            return file, name
        while True:
            if file := self._try_create(name, size_bytes):
                return file, name
            if self._free_space():
                continue
            size_bytes = max(min_bytes, size_bytes // 2 // SECTOR_BYTES * SECTOR_BYTES)
            if size_bytes == min_bytes:
                return self._environment.disk.create(name, min_bytes), name

    def _small_file_bytes(self) -> int:
        return min(SMALL_FILE_BYTES, align(self._settings.wal_file_bytes // 4))

    def _try_create(self, name: str, size_bytes: int) -> File | None:
        """Preallocate a file, or return None if the disk has no room for it."""
        try:
            return self._environment.disk.create(name, size_bytes)
        except OSError as error:
            if error.errno not in DISK_FULL:
                raise
            return None

    async def _prepare_spare(self) -> None:
        """Get a spare of the usual size, or else a small one. Raises StorageFailed."""
        offload = partial(self._environment.tasks.offload, "wal-files")
        self._spares += 1
        name = f"{FOLDER}/spare-{self._spares:012d}.tmp"
        try:
            spare = await offload(partial(self._make_spare, name, self._settings.wal_file_bytes))
            is_full = spare is None
            if is_full and self._spare is None:
                spare = await offload(partial(self._make_small_spare, name))
            self.disk_full = is_full  # admission rejects new work; the writer tries again when it needs the file
            if spare is not None:
                await self._replace_spare(spare)
        except OSError as error:
            raise self.fail(error)
        is_rotation_waiting = self._rotate_through >= self._next.number
        if is_rotation_waiting and not self.can_rotate:
            self.on_disk_full()

    async def _replace_spare(self, spare: Spare | None) -> None:
        old = self._spare
        self._spare = spare
        if old is not None:
            await self._environment.tasks.offload("wal-files", partial(self._delete_spare, old))

    def _make_small_spare(self, name: str) -> Spare | None:
        size_bytes = self._small_file_bytes()
        if size_bytes <= FIRST_BLOCK:
            return None  # it could hold no block
        if spare := self._make_spare(name, size_bytes):
            return spare
        self.make_room(size_bytes)
        return self._make_spare(name, size_bytes)

    def _make_spare(self, name: str, size_bytes: int) -> Spare | None:
        """Preallocate and sync a file, or return None if the disk has no room for it."""
        file = self._try_create(name, size_bytes)
        if file is None:
            return None
        spare = Spare(file, name, size_bytes)
        try:
            file.sync()
        except OSError as error:
            if error.errno not in DISK_FULL:
                raise
            self._delete_spare(spare)
            return None
        return spare

    def _delete_spare(self, spare: Spare) -> None:
        spare.file.close()
        self._environment.disk.unlink(spare.name)


def _trim(file: File, end: int) -> None:
    try:
        file.truncate(end)
    except OSError as error:
        if error.errno not in DISK_FULL:
            raise


def file_name(number: int) -> str:
    return f"{FOLDER}/{number:012d}.wal"


def _write_and_sync(file: File, parts: list[Buffer], position: int) -> None:
    if len(parts) > JOIN_PARTS and sum(map(len, parts)) < JOIN_BELOW_BYTES * len(parts):
        parts = [b"".join(parts)]
    file.pwrite(parts, position)
    file.sync()
