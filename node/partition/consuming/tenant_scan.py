"""Reads the tenants of a fair subscription's backlog from the log, for as long as this replica leads.

Nothing of this is replicated. So a change of `fair_by` applies to the stored messages, and followers pay nothing.
In exchange, a new leader reads its backlog once. Records that it has not read yet wait behind the others.

Each message belongs to a tenant, such as a customer. The setting `fair_by` says which part of a message names its
tenant. A fair subscription lets the tenants take turns (node/delivery/fairness/).

The scan fills an index of each record's tenant, stored as runs of consecutive records. Indexed records are then
"listed" in their tenants' backlogs, and a "sweep" removes settled ones from the index. All three happen in small
steps.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice

import trio

from node.delivery.fairness.fair_order import FairOrder
from node.delivery.fairness.overtaking import ReadCost
from node.delivery.subscription import SharedSubscription
from node.partition.context import PartitionContext
from node.records.decompress import INLINE_BYTES_MAX
from node.records.entries import batch_of
from node.records.filtering import Scan
from node.records.tenants import TenantReader
from node.records.tiered_log import RecordLog
from node.state.machine import PartitionState
from node.structures.incremental_free import free_all, free_chunk
from plait.wire.batch import BatchHeader, batch_records, checked_records, read_header, sections
from plait.wire.batch.records import Section
from plait.wire.errors import BatchInvalid, PlaitError
from replication.machine.interface import Entry
from replication.runtime.environment import NS_PER_MS, Buffer

TENANTS_MAX = 100_000
"""The scan pauses when this many tenants have records waiting."""
RUNS_MAX = 10_000_000
"""The scan pauses when the index has this many runs. Each change of tenant between records begins a run."""
TIGHT_MEMORY_RUNS_MAX = 10_000
"""Replaces RUNS_MAX while the node is short of memory."""
TENANT_LIMIT = "tenants"
"""The name of these limits in `describe`."""
FIRST_SCAN_WAIT_MS = 500
"""How long deliveries wait for the first scan. It is less than the time that a receive request can wait."""
READ_BYTES = 256 << 10
STEP_RECORDS = 1_000
"""Maximum records that are parsed without yielding to the event loop."""
BACKGROUND_STEP_RECORDS = 200
"""Replaces STEP_RECORDS within a large batch. It is lower because these steps run back to back: a client's request
needs many iterations of the event loop, and waits for one step in each.
"""
RETRY_MS = 5_000


class TenantScans:
    """Starts and stops the scans of one partition during one term."""

    def __init__(
        self,
        state: PartitionState,
        log: RecordLog,
        read_cost_us: ReadCost,
        context: PartitionContext,
        schedule_turn: Callable[[], None],
    ) -> None:
        self._state = state
        self._start = partial(TenantScan, state, log, read_cost_us, context, schedule_turn)
        self.by_subscription: dict[str, TenantScan] = {}

    def poll(self) -> None:
        """Start and stop scans to match the subscriptions' `fair_by`, and read any new records."""
        scans = self.by_subscription
        for name in [name for name, scan in scans.items() if not scan.serves(self._state.shared.get(name))]:
            scans.pop(name).stop()
        for name, shared in self._state.shared.items():
            if shared.rules.fair_by:
                if name not in scans:
                    scans[name] = self._start(shared)
                scans[name].poll()

    def read_proposed(self, end: int) -> None:
        for scan in self.by_subscription.values():
            scan.read_proposed(end)

    def stop(self) -> None:
        while self.by_subscription:
            _, scan = self.by_subscription.popitem()
            scan.stop()


class TenantScan:
    """Feeds one subscription's `FairOrder` with the tenants of its records."""

    def __init__(
        self,
        state: PartitionState,
        log: RecordLog,
        read_cost_us: ReadCost,
        context: PartitionContext,
        schedule_turn: Callable[[], None],
        shared: SharedSubscription,
    ) -> None:
        self._state = state
        self._log = log
        self._context = context
        self._schedule_turn = schedule_turn
        self._shared = shared
        self._fair_by = shared.rules.fair_by
        self._reads_archive = shared.rules.key_interval_ns > 0  # a limit per key needs every record's key
        self._reader = TenantReader(self._fair_by)
        self._order = FairOrder(shared.window, shared.cost, read_cost_us, self._now_ms)
        self._order.waits_until_ms = self._now_ms() + FIRST_SCAN_WAIT_MS
        self._backlogs = self._order.backlogs
        self._index = self._backlogs.index
        self._is_running = False
        self._is_stopped = False
        shared.set_fair_order(self._order)

    def serves(self, shared: SharedSubscription | None) -> bool:
        """Return False if the subscription was deleted or moved by a seek, or its rules need another scan."""
        if shared is None or self._reads_archive != (shared.rules.key_interval_ns > 0):
            return False
        return shared.fair is self._order and shared.rules.fair_by == self._fair_by

    def stop(self) -> None:
        self._is_stopped = True
        self._shared.set_fair_order(None)
        # Freeing a large index at once would block the event loop. Free one chunk now, and the rest in a task.
        garbage = self._index.runs.take_garbage()
        free_chunk(garbage)
        if garbage:
            self._context.tasks.spawn("tenants/discard", free_all, garbage, self._context.clock)

    def poll(self) -> None:
        """Do a little work at once, so that the next delivery sees a new message. A task does the rest."""
        self._order.first_local = self._first_readable()
        self._backlogs.drop_stale()
        if self._is_running:
            return
        if self._index.needs_sweep or self.limit():  # at a limit, a sweep may make room for the scan to go on
            self._index.sweep()
        if self._must_read():
            self._read_from_memory(self._state.next_offset)
        self._backlogs.list_some()
        if self._has_work():
            self._is_running = True
            self._context.tasks.spawn("tenants", self._run)
        else:
            self._on_caught_up()

    def read_proposed(self, end: int) -> None:
        """Read the uncommitted records below `end`, so that a lease need not wait for their commit."""
        # The committed records end at `next_offset`, and the indexed ones at `_index.end`.
        only_uncommitted_left = self._state.next_offset <= self._index.end < end
        is_caught_up = only_uncommitted_left and not self._is_running
        if not is_caught_up:
            return
        if not self._backlogs.rotations:  # no tenant waits for its turn, so a new record has none to overtake
            return
        if not self._reached_limit():
            self._read_from_memory(end)

    def limit(self) -> str:
        """Return the limit at which the scan has paused, or an empty string."""
        return self._reached_limit() if self._index.end < self._scan_end() else ""

    def _reached_limit(self) -> str:
        runs = len(self._index.runs)
        if runs < TIGHT_MEMORY_RUNS_MAX:  # the lowest limit, even for tenants, since each has at least one run
            return ""
        if self._backlogs.tenant_count >= TENANTS_MAX:
            return f"{TENANTS_MAX:,} tenants have messages waiting"
        if runs >= RUNS_MAX:
            return f"the tenant changes {RUNS_MAX:,} times within the backlog"
        return "" if self._context.has_spare_memory() else "the node is short of memory"

    def _now_ms(self) -> int:
        return self._context.clock.monotonic_ns() // NS_PER_MS

    def _first_readable(self) -> int:
        """The records before `tier.end` are only in the archive."""
        return 0 if self._reads_archive else self._state.tier.end

    def _scan_end(self) -> int:
        """Return the offset after the committed records that the subscription's filter, if any, has checked."""
        return min(self._state.next_offset, self._shared.window.filtered_until)

    def _must_read(self) -> bool:
        """Advance the index over settled and archived records, and return whether it can read more now."""
        index = self._index
        if index.end >= self._scan_end():
            return False
        first_unsettled, _ = index.next_unsettled(max(index.end, self._first_readable()))
        index.end = first_unsettled
        return index.end < self._scan_end() and not self.limit()

    def _has_work(self) -> bool:
        if self._is_stopped:
            return False
        return bool(self._backlogs.unlisted) or self._index.needs_sweep or self._must_read()

    def _on_caught_up(self) -> None:
        self._order.waits_until_ms = 0  # deliveries no longer wait for the first scan
        if not self._index.unsettled:  # an idle queue keeps nothing
            self._reader.clear_cache()
            self._index.runs.clear()

    def _read_from_memory(self, end: int) -> None:
        """Index up to STEP_RECORDS records below `end`. Stop at a batch that needs the disk or several steps."""
        budget = STEP_RECORDS
        for entry in self._log.cached_from_offset(self._index.end, INLINE_BYTES_MAX) or ():
            budget -= entry.record_count
            if budget < 0 or entry.base_offset + entry.record_count > end:
                return
            if entry.base_offset >= self._shared.window.filtered_until:  # the filter has not checked it yet
                return
            if not self._add_small(entry):
                return

    def _add_small(self, entry: Entry) -> bool:
        """Index a batch at once. Return False if it is too large for that, or damaged."""
        if entry.record_count > STEP_RECORDS or len(entry.payload) > INLINE_BYTES_MAX:
            return False
        batch = batch_of(entry.payload)
        try:
            # `starts` has the offsets at which the tenant changes, each with the new tenant.
            starts = self._reader.starts(batch_records(batch, read_header(batch), INLINE_BYTES_MAX))
        except BatchInvalid:
            return False
        self._backlogs.add(starts, entry.base_offset + entry.record_count)
        return True

    async def _run(self) -> None:
        try:
            while self._has_work():
                if self._backlogs.unlisted:
                    self._backlogs.list_some()
                if self._index.needs_sweep:
                    self._index.sweep()
                if self._must_read():
                    await self._read_next()
                await trio.lowlevel.checkpoint()
        finally:
            self._is_running = False
        if not self._is_stopped:
            self._on_caught_up()
            self._schedule_turn()

    async def _read_next(self) -> None:
        first = self._index.end
        end = self._scan_end()
        try:
            entries = await self._log.read_from_offset(first, READ_BYTES)
        except PlaitError:  # consumers get the error when these records are delivered
            await self._context.clock.sleep_ms(RETRY_MS)
            return
        scan = Scan(self._context.clock, self._context.tasks)
        for entry in entries:
            if self._is_stopped or entry.base_offset >= end:
                break
            if self._add_small(entry):
                await scan.pacer.admit(entry.record_count)
            else:
                await self._add_large(entry, scan)
        if self._is_stopped:
            return
        if self._index.end == first:  # nothing was found: compaction has removed the records up to `end`
            self._backlogs.add(starts=(), end=end)
        while self._backlogs.unlisted.count > STEP_RECORDS and not self._is_stopped:
            self._backlogs.list_some()
            await trio.lowlevel.checkpoint()

    async def _add_large(self, entry: Entry, scan: Scan) -> None:
        """Index a batch in steps. Records that cannot be decoded get no tenant."""
        batch = batch_of(entry.payload)
        with suppress(BatchInvalid):
            header = read_header(batch)
            # `_open` parses no records, so only the size decides whether the scan runs it in a thread.
            parts, first_section = await scan.decode(partial(_open, batch, header), records=0)
            section: Section | None = first_section
            while section is not None and not self._is_stopped:
                await self._add_section(section)
                _, section_header = section
                if section_header is header:  # the batch has only this section
                    break
                section = await scan.offload(lambda _max_bytes: next(parts, None))
        if not self._is_stopped:
            # Move the index to the batch's end, past any offsets that yielded no record.
            self._backlogs.add(starts=(), end=entry.base_offset + entry.record_count)

    async def _add_section(self, section: Section) -> None:
        body, header = section
        mean_record_bytes = 1 + len(body) // max(1, header.count)
        step_records = min(BACKGROUND_STEP_RECORDS, 1 + INLINE_BYTES_MAX // mean_record_bytes)
        records = checked_records(body, header)
        while not self._is_stopped:
            step = list(islice(records, step_records))
            if not step:
                break
            self._backlogs.add(self._reader.starts(step), step[-1].offset + 1)
            self._backlogs.list_some()
            await trio.lowlevel.checkpoint()


def _open(batch: Buffer, header: BatchHeader, max_bytes: int) -> tuple[Iterator[Section], Section]:
    """Start to decompress a batch in sections. Return the iterator of the later ones, and the first."""
    parts = sections(batch, header, max_bytes)
    return parts, next(parts)
