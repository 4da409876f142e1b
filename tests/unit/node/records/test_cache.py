"""Records by offset: from memory, from the last stretch read, from disk."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar, cast

import pytest
import trio

from node.records import cache as source_module
from node.records import decompress
from node.records.cache import RecordCache
from node.records.decompress import INLINE_BYTES_MAX
from node.records.entries import KIND_BATCH
from plait.wire.batch import iterate_run
from plait.wire.errors import BatchInvalid, StorageDamaged
from replication.machine.interface import Entry
from replication.storage.log import GroupLog
from tests.unit.node.memory_log import MemoryLog, batch_entry

T = TypeVar("T")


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
def test_any_stretch_comes_as_one_run_a_batch(compression: str) -> None:
    source = RecordCache(cast(GroupLog, log_of_batches(compression)))
    runs, following = source.runs(1, 7)
    assert [(run.first_offset, run.count) for run in runs] == [(1, 2), (3, 3), (6, 2)]
    assert following == 8
    assert values(source, 4, 4) == ([b"4"], 5)
    assert values(source, 0, 8)[0] == [b"%d" % offset for offset in range(9)]


async def test_what_was_read_ahead_and_cut_off_since_is_not_given_in_the_place_of_what_came_then() -> None:
    log = log_of_batches()
    log.hot_from = 9
    source = RecordCache(cast(GroupLog, log))
    await source.load(0)
    log.entries[1:] = [batch_entry(4, 3, b"new", b"newer", b"newest")]  # another leader's
    log.truncation_count += 1
    assert values(source, 3, 3) == ([], 3)
    await source.load(3)
    assert values(source, 3, 5) == ([b"new", b"newer", b"newest"], 6)


async def test_what_is_on_disk_only_is_given_after_it_was_loaded() -> None:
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


async def test_a_record_that_is_gone_or_damaged_is_an_error_and_nothing_else_is_given_for_it() -> None:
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


def test_opened_batches_are_few_and_small(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source_module, "CACHED_BATCHES_MAX", 2)
    source = RecordCache(cast(GroupLog, log_of_batches()))
    values(source, 0, 8)
    assert list(source._decoded) == [3, 6]
    values(source, 4, 4)
    assert list(source._decoded) == [6, 3], "the one used last goes last"
    monkeypatch.setattr(source_module, "CACHED_BYTES_MAX", 1)
    values(source, 0, 0)
    assert list(source._decoded) == [0], "the newest stays whatever its size"
    assert source._decoded_bytes == len(source._decoded[0].body)


class Threads:
    """Does what threads do, at once, and counts it."""

    def __init__(self) -> None:
        self.works = 0

    def spawn(self, name: str, run: Callable[..., Awaitable[Any]], *args: Any) -> None:
        raise AssertionError("nothing is spawned")

    async def offload(self, lane: str, work: Callable[[], T]) -> T:
        self.works += 1
        await trio.lowlevel.checkpoint()
        return work()


def log_of_large_batches() -> MemoryLog:
    """Two batches of two records, each of a few hundred bytes that would be half a megabyte."""
    large = b"x" * (INLINE_BYTES_MAX * 2)
    return MemoryLog([batch_entry(at + 1, 2 * at, large, b"y", compression="gzip") for at in range(2)])


async def test_a_batch_that_becomes_large_is_opened_by_a_thread() -> None:
    log, threads = log_of_large_batches(), Threads()
    assert max(len(entry.payload) for entry in log.entries) < 4_000
    source = RecordCache(cast(GroupLog, log), threads)
    assert values(source, 1, 3) == ([], 1), "not here: it would take long"
    await source.load(1)
    assert values(source, 1, 3) == ([b"y"], 2)
    await source.load(2)
    assert len(values(source, 1, 3)[0]) == 3
    assert (threads.works, log.reads) == (2, 0), "each once, and nothing was read that was in memory"


async def test_so_is_one_with_very_many_records(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decompress, "INLINE_RECORDS_MAX", 2)
    log, threads = log_of_batches(), Threads()
    source = RecordCache(cast(GroupLog, log), threads)
    assert values(source, 0, 2) == ([], 0)
    await source.load(0)
    assert values(source, 0, 2)[0] == [b"0", b"1", b"2"]
    assert threads.works == 1


async def test_whoever_comes_for_a_batch_that_no_thread_could_open_is_told() -> None:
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
