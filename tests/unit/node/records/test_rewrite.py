"""Rewriting a batch entry to keep only its live records, at their original offsets."""

from __future__ import annotations

from typing import cast

import pytest

from node.records.cache import RecordCache
from node.records.entries import batch_of, read_envelope
from node.records.rewrite import shrink_entry
from plait.wire.batch import BatchBuilder, BatchLimits, iterate, iterate_run, validate
from plait.wire.errors import BatchInvalid, StorageDamaged
from replication.storage.log import GroupLog
from tests.unit.node.memory_log import MemoryLog, batch_entry, claiming, command_entry, entry_with

VALUES = [b"value %02d" % at for at in range(20)]


def test_rewritten_entry_keeps_its_position_and_live_records() -> None:
    entry = batch_entry(7, 100, *VALUES, stamp_ms=9)
    left = shrink_entry(entry, [(0, 100), (103, 105), (119, 400)])
    assert (left.index, left.term, left.kind, left.base_offset, left.record_count) == (7, 1, entry.kind, 100, 20)
    assert len(left.payload) < len(entry.payload) / 2
    assert read_envelope(left.payload) == read_envelope(entry.payload)
    assert [record.offset for record in iterate(batch_of(left.payload))] == [100, 103, 104, 105, 119]


def test_rewrite_never_grows_an_entry() -> None:
    whole = batch_entry(1, 0, b"a", b"b")
    assert shrink_entry(whole, [(0, 1)]) is whole
    commands = command_entry(2, 1, [6])
    assert shrink_entry(commands, []) is commands
    alike = batch_entry(3, 0, *[b"x"] * 5, compression="gzip")
    assert len(shrink_entry(alike, [(1, 4)]).payload) <= len(alike.payload)


async def test_cache_finds_kept_records_and_reports_removed_ones() -> None:
    log = MemoryLog([shrink_entry(batch_entry(1, 0, *VALUES), [(2, 3), (5, 5), (19, 19)])])
    source = RecordCache(cast(GroupLog, log))
    runs, following = source.runs(2, 5)
    assert [(run.first_offset, run.last_offset) for run in runs] == [(2, 3)]
    assert following == 4, "the caller must check whether offset 4 is still leased"
    runs, following = source.runs(5, 5)
    assert [record.value for run in runs for record in iterate_run(run)] == [VALUES[5]]
    assert [record.offset for run in runs for record in iterate_run(run)] == [5]
    assert source.runs(19, 19)[1] == 20
    await source.load(19)
    with pytest.raises(StorageDamaged):
        await source.load(4)


@pytest.mark.parametrize("count", [1, 3, 9])
async def test_wrong_record_count_raises_batch_invalid(count: int) -> None:
    builder = BatchBuilder(compression="gzip")
    for value in VALUES[:2]:
        builder.append(value, timestamp_ms=1)
    entry = entry_with(1, 0, claiming(builder.build(), count))
    validate(batch_of(entry.payload), BatchLimits())  # topics accept compressed batches without decoding them
    assert shrink_entry(entry, [(0, 0), (count - 1, 99)]) is entry
    source = RecordCache(cast(GroupLog, MemoryLog([entry])))
    with pytest.raises(BatchInvalid):
        source.runs(0, count - 1)
