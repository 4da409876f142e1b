"""The record cache: lookup by offset from memory, read-ahead or disk."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

import pytest

from node.records import cache as source_module
from node.records import decompress
from node.records.cache import RecordCache
from node.records.decompress import INLINE_BYTES_MAX
from node.records.entries import KIND_BATCH
from plait.wire.batch import iterate_run, sections
from plait.wire.errors import BatchInvalid, StorageDamaged
from replication.machine.interface import Entry
from replication.storage.log import GroupLog
from tests.unit.node.memory_log import MemoryLog, batch_entry
from tests.unit.node.records.cache_helpers import T, Threads


def values(source: RecordCache, first: int, last: int) -> tuple[list[bytes | None], int]:
    runs, following = source.runs(first, last)
    return [record.value for run in runs for record in iterate_run(run)], following


def log_of_batches(compression: str = "none") -> MemoryLog:
    """Offsets 0 to 8 in three batches; the value is the offset."""
    return MemoryLog(
        [
            batch_entry(
                at // 3 + 1, at, *(b"%d" % offset for offset in range(at, at + 3)), compression=compression
            )
            for at in (0, 3, 6)
        ]
    )


@pytest.mark.parametrize("compression", ["none", "gzip"])
def test_range_returns_one_run_per_batch(compression: str) -> None:
    source = RecordCache(cast(GroupLog, log_of_batches(compression)))
    runs, following = source.runs(1, 7)
    assert [(run.first_offset, run.count) for run in runs] == [(1, 2), (3, 3), (6, 2)]
    assert following == 8
    assert values(source, 4, 4) == ([b"4"], 5)
    assert values(source, 0, 8)[0] == [b"%d" % offset for offset in range(9)]


async def test_truncation_invalidates_read_ahead() -> None:
    log = log_of_batches()
    log.hot_from = 9
    source = RecordCache(cast(GroupLog, log))
    await source.load(0)
    log.entries[1:] = [batch_entry(4, 3, b"new", b"newer", b"newest")]  # another leader's
    log.truncation_count += 1
    assert values(source, 3, 3) == ([], 3)
    await source.load(3)
    assert values(source, 3, 5) == ([b"new", b"newer", b"newest"], 6)


async def test_uncached_records_are_available_after_load() -> None:
    log = log_of_batches()
    log.hot_from = 6
    source = RecordCache(cast(GroupLog, log))
    assert values(source, 1, 8) == ([], 1)
    await source.load(1)
    assert values(source, 1, 8)[0] == [b"%d" % offset for offset in range(1, 9)]
    assert log.reads == 1
    source.clear()
    assert values(source, 1, 8) == ([], 1)
    assert values(source, 6, 6) == ([b"6"], 7)


async def test_missing_or_corrupt_record_raises_storage_damaged() -> None:
    log = log_of_batches()
    log.hot_from = 9
    source = RecordCache(cast(GroupLog, log))
    del log.entries[1]
    with pytest.raises(StorageDamaged):
        await source.load(4)
    log.damaged = True
    with pytest.raises(StorageDamaged):
        await source.load(0)
    assert values(source, 0, 0) == ([], 0)


def test_decoded_batches_are_limited_by_count_and_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source_module, "CACHED_BATCHES_MAX", 2)
    source = RecordCache(cast(GroupLog, log_of_batches()))
    values(source, 0, 8)
    assert list(source._decoded) == [3, 6]
    values(source, 4, 4)
    assert list(source._decoded) == [6, 3], "the most recently used batch is evicted last"
    monkeypatch.setattr(source_module, "CACHED_BYTES_MAX", 1)
    values(source, 0, 0)
    assert list(source._decoded) == [0], "the newest stays whatever its size"
    assert source._decoded_bytes == len(source._decoded[0].body)


def log_of_large_batches() -> MemoryLog:
    """Build two small compressed batches that expand beyond the inline limit."""
    large = b"x" * (INLINE_BYTES_MAX * 2)
    return MemoryLog([batch_entry(at + 1, 2 * at, large, b"y", compression="gzip") for at in range(2)])


async def test_large_batch_is_decoded_in_a_thread() -> None:
    log, threads = log_of_large_batches(), Threads()
    assert max(len(entry.payload) for entry in log.entries) < 4_000
    source = RecordCache(cast(GroupLog, log), threads)
    assert values(source, 1, 3) == ([], 1), "too large to decode inline"
    await source.load(1)
    assert values(source, 1, 3) == ([b"y"], 2)
    await source.load(2)
    assert len(values(source, 1, 3)[0]) == 3
    assert (threads.works, log.reads) == (2, 0), "each once, and nothing was read that was in memory"


async def test_batch_with_many_records_is_decoded_in_a_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decompress, "INLINE_RECORDS_MAX", 2)
    log, threads = log_of_batches(), Threads()
    source = RecordCache(cast(GroupLog, log), threads)
    assert values(source, 0, 2) == ([], 0)
    await source.load(0)
    assert values(source, 0, 2)[0] == [b"0", b"1", b"2"]
    assert threads.works == 1


async def test_decode_error_in_a_thread_reaches_the_caller() -> None:
    log, threads = log_of_large_batches(), Threads()
    broken = bytearray(log.entries[0].payload)
    broken[-9:] = bytes(9)
    log.entries[0] = Entry(1, 1, KIND_BATCH, 0, 2, bytes(broken))
    source = RecordCache(cast(GroupLog, log), threads)
    assert values(source, 0, 3) == ([], 0)
    await source.load(0)
    with pytest.raises(BatchInvalid):
        source.runs(0, 3)
    assert threads.works == 1


async def test_sequential_reader_decompresses_a_large_batch_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("plait.wire.batch.records.SECTION_BYTES", 100_000)
    expected = [b"%d" % offset * 20_000 for offset in range(60)]
    log = MemoryLog([batch_entry(1, 0, *expected, compression="snappy")])
    limits: list[int] = []

    class Threads:
        async def offload(self, _: str, work: Callable[[], T]) -> T:
            return work()

    monkeypatch.setattr(source_module, "sections", lambda *args: limits.append(args[2]) or sections(*args))
    source = RecordCache(cast(GroupLog, log), cast(Any, Threads()))
    for offset, value in enumerate(expected):
        await source.load(offset)
        assert values(source, offset, offset)[0] == [value]
        source.clear()  # as the leader does every few seconds
    assert limits.count(decompress.DECODED_BYTES_MAX) == 1
    log.entries[:] = [batch_entry(2, 0, b"new")]
    assert values(source, 0, 0)[0] == [b"new"]
