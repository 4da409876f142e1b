"""Fetches and timestamp lookups that read from disk while the partition changes."""

from __future__ import annotations

from typing import cast

import pytest
import trio

from node.partition.reading.fetch import Fetch, FetchHandler, Locate
from node.records.decompress import INLINE_BYTES_MAX
from node.state.compaction import pack_ranges
from node.state.machine import PartitionState
from plait.wire.batch import BatchBuilder, iterate, read_header
from plait.wire.batch.header import transactional
from plait.wire.batch.sparse import retain_records
from plait.wire.errors import OffsetOutOfRange, StorageDamaged
from replication.machine.interface import Entry
from replication.storage.log import GroupLog
from tests.partition_commands import Command
from tests.unit.node.memory_log import MemoryLog, batch_entry, claiming, command_entry, entry_with
from tests.unit.node.partition.reading.fetch_helpers import NurseryTasks


def readers_of(nursery: trio.Nursery) -> tuple[FetchHandler, PartitionState, MemoryLog]:
    """A topic of three batches of two records each, none of them in memory."""
    log = MemoryLog([batch_entry(at + 1, at * 2, b"a", b"b") for at in range(3)])
    log.hot_from = 6
    state = PartitionState(is_queue=False)
    for entry in log.entries:
        state.apply(entry)
    return FetchHandler("events/0", state, cast(GroupLog, log), NurseryTasks(nursery)), state, log


async def test_disk_fetch_returns_whole_batches_and_the_next_offset(nursery: trio.Nursery) -> None:
    readers, _, log = readers_of(nursery)
    request = Fetch(1, 1, 0)
    readers.fetch(request, 0)
    fetched = await request.promise.wait()
    assert (fetched.next_offset, len(fetched.batches), log.reads) == (2, 1, 1)


async def test_zero_byte_fetch_does_not_read_the_disk(nursery: trio.Nursery) -> None:
    readers, _, log = readers_of(nursery)
    there, waits = Fetch(1, 0, 50), Fetch(6, 0, 50)
    readers.fetch(there, 0)
    readers.fetch(waits, 0)
    fetched = there.promise.result()
    assert (fetched.next_offset, fetched.end_offset, fetched.batches, log.reads) == (1, 6, [], 0)
    assert not waits.promise.done


async def test_trim_during_a_read_raises_offset_out_of_range(nursery: trio.Nursery) -> None:
    readers, state, log = readers_of(nursery)
    request = Fetch(1, 1 << 20, 0)
    readers.fetch(request, 0)
    state.apply(command_entry(4, 1, [Command.TRIM, 4]))
    del log.entries[:2]
    with pytest.raises(OffsetOutOfRange):
        await request.promise.wait()


async def test_aborted_records_stay_hidden_if_compacted_before_the_read(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    readers, state, log = readers_of(nursery)
    state.transactions.aborted.add(2, 3)
    read_from_offset = log.read_from_offset

    async def read_slowly(offset: int, max_bytes: int) -> list[Entry]:
        state.apply(command_entry(4, 1, [Command.COMPACT, pack_ranges([(2, 3)])]))
        return await read_from_offset(offset, max_bytes)

    monkeypatch.setattr(log, "read_from_offset", read_slowly)
    request = Fetch(0, 1 << 20, 0)
    readers.fetch(request, 0)
    fetched = await request.promise.wait()
    assert ([read_header(batch).base_offset for batch in fetched.batches], fetched.next_offset) == ([0, 4], 6)


async def test_uncommitted_entries_are_not_returned(nursery: trio.Nursery) -> None:
    readers, _, log = readers_of(nursery)
    log.entries.append(batch_entry(4, 6, b"proposed"))
    for request in (Fetch(4, 1 << 20, 0), Fetch(6, 1 << 20, 0)):
        readers.fetch(request, 0)
        fetched = await request.promise.wait()
        assert (fetched.next_offset, fetched.end_offset) == (6, 6)


async def test_corruption_fails_fetch_and_lookup(nursery: trio.Nursery) -> None:
    readers, _, log = readers_of(nursery)
    log.damaged = True
    fetch, locate = Fetch(0, 1, 0), Locate(1_000)
    readers.fetch(fetch, 0)
    readers.locate(locate)
    for promise in (fetch.promise, locate.promise):
        with pytest.raises(StorageDamaged):
            await promise.wait()


async def test_timestamp_lookup_starts_at_the_log_start(nursery: trio.Nursery) -> None:
    readers, state, _ = readers_of(nursery)
    state.apply(command_entry(4, 1, [Command.TRIM, 3]))
    request = Locate(0)
    readers.locate(request)
    located = await request.promise.wait()
    assert (located.offset, located.start, located.end) == (3, 3, 6)


async def test_long_polls_time_out_in_deadline_order(nursery: trio.Nursery) -> None:
    readers, _, _ = readers_of(nursery)
    late, early = Fetch(6, 1, 20), Fetch(6, 1, 10)
    readers.fetch(late, 0)
    readers.fetch(early, 0)
    assert readers.next_deadline_ns == 10_000_000
    for request in readers.pop_expired(10_000_000):
        readers.time_out(request)
    assert readers.next_deadline_ns == 20_000_000
    assert (early.promise.done, late.promise.done) == (True, False)
    readers.fail(StorageDamaged("gone"))
    assert isinstance(late.promise.error, StorageDamaged)


async def test_read_index_is_skipped_only_when_the_result_cannot_be_stale(nursery: trio.Nursery) -> None:
    readers, state, _ = readers_of(nursery)
    state.apply(command_entry(4, 1, [Command.TRIM, 2]))
    assert readers.can_skip_read_index(Fetch(2, 1, 0)), "a committed record"
    assert readers.can_skip_read_index(Fetch(6, 1, 100)), "a long poll returns nothing yet"
    assert not readers.can_skip_read_index(Fetch(6, 1, 0)), "reports the log end"
    assert not readers.can_skip_read_index(Fetch(7, 1, 100)), "reports an offset after the log end"
    assert not readers.can_skip_read_index(Fetch(1, 1, 100)), "reports a trimmed offset"


async def test_expired_long_poll_returns_records_that_just_arrived(nursery: trio.Nursery) -> None:
    readers, state, log = readers_of(nursery)
    request = Fetch(6, 1000, 10)
    readers.fetch(request, 0)
    assert readers.pop_expired(10_000_000) == [request]
    log.entries.append(batch_entry(5, 6, b"late"))
    state.apply(log.entries[-1])
    readers.time_out(request)
    assert (await request.promise.wait()).next_offset == 7


async def test_entry_replaced_by_a_new_leader_during_a_read_is_not_returned(
    nursery: trio.Nursery,
) -> None:
    readers, state, log = readers_of(nursery)
    log.entries.append(batch_entry(4, 6, b"of a leader that was"))
    request = Fetch(4, 1 << 20, 0)
    readers.fetch(request, 0)
    state.apply(batch_entry(4, 6, b"of the next leader"))
    fetched = await request.promise.wait()
    assert (fetched.next_offset, len(fetched.batches)) == (6, 1)


async def test_aborted_records_stay_hidden_if_compacted_after_the_read(nursery: trio.Nursery) -> None:
    readers, state, log = readers_of(nursery)
    state.apply(command_entry(4, 1, [Command.BEGIN_TRANSACTION, 7, 0, 1_000]))
    builder = BatchBuilder(producer_id=7, producer_epoch=0, base_sequence=0)
    builder.append(b"given up", b"key", timestamp_ms=1_000)
    log.entries += [
        entry_with(5, 6, bytes(transactional(builder.build()))),
        batch_entry(6, 7, b"last"),
    ]
    for entry in log.entries[-2:]:
        state.apply(entry)
    state.apply(command_entry(7, 1, [Command.END_TRANSACTION, 7, 0, False, 1_000]))
    log.hot_from = 8
    read = log.read_from_offset

    async def read_slowly(offset: int, max_bytes: int) -> list[Entry]:
        entries = await read(offset, max_bytes)
        state.apply(command_entry(8, 1, [Command.COMPACT, pack_ranges([(6, 6)])]))
        return entries

    log.read_from_offset = read_slowly  # type: ignore[method-assign]
    request = Fetch(4, 1 << 20, 0)
    readers.fetch(request, 0)
    fetched = await request.promise.wait()
    assert [record.offset for batch in fetched.batches for record in iterate(batch)] == [4, 5, 7]
    assert fetched.next_offset == 8


async def test_timestamp_lookup_ignores_forged_record_offsets(nursery: trio.Nursery) -> None:
    readers, state, log = readers_of(nursery)
    builder = BatchBuilder(compression="gzip")
    for at in range(100):
        builder.append(b"x", timestamp_ms=2_000 + at)
    apart = retain_records(builder.build(), [(99, 99)])
    assert apart is not None
    log.entries += [entry_with(4, 6, claiming(apart, 1)), batch_entry(5, 7, *[b"y"] * 200)]
    for entry in log.entries[-2:]:
        state.apply(entry)
    request = Locate(2_000)
    readers.locate(request)
    assert (await request.promise.wait()).offset == 6


async def test_timestamp_lookup_decompresses_large_batches_in_a_thread(nursery: trio.Nursery) -> None:
    """A few compressed kilobytes can expand to many megabytes."""
    entry = batch_entry(1, 0, bytes(INLINE_BYTES_MAX), b"x", compression="gzip")
    state = PartitionState(is_queue=False)
    state.apply(entry)
    tasks = NurseryTasks(nursery)
    readers = FetchHandler("events/0", state, cast(GroupLog, MemoryLog([entry])), tasks)
    request = Locate(1_000)
    readers.locate(request)
    assert (await request.promise.wait()).offset == 0
    assert tasks.thread_queues == ["opening"]
