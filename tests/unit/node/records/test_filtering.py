"""Batch filtering returns exactly the matching records, with their original offsets."""

from __future__ import annotations

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from node.broker.consume import filtered_fetch
from node.broker.consume.filtered_fetch import fetch_filtered
from node.partition.reading.fetch import Fetched
from node.records.decompress import INLINE_BYTES_MAX
from node.records.filtering import SLICE_RECORDS, Scan, filter_batch, matcher_of, unmatched_ranges
from plait.wire.batch import BatchBuilder, BatchLimits, Record, assigned, iterate, read_header, validate
from plait.wire.batch.sparse import retain_records
from plait.wire.filters import Filter
from replication.runtime.environment import Buffer
from replication.runtime.promise import Promise
from tests.unit.node.memory_log import claiming
from tests.unit.node.records.cache_helpers import Threads
from tests.unit.replication.runtime.actor_helpers import TrioClock

WANTED = Filter(pattern="yes")


def batch_of(offset: int, wanted: list[bool], compression: str = "none", value_bytes: int = 1) -> bytes:
    builder = BatchBuilder(compression=compression)
    for place, each in enumerate(wanted):
        builder.append(
            b"%*d" % (value_bytes, place), b"yes" if each else b"no", [("h", b"v")], timestamp_ms=1_000 + place
        )
    return b"".join(bytes(part) for part in assigned(builder.build(), offset, 0))


def matching(batches: list[bytes], first: int) -> list[Record]:
    return [each for batch in batches for each in iterate(batch) if each.key == b"yes" and each.offset >= first]


@pytest.mark.parametrize("compression", ["none", "gzip"])
async def test_filtered_batch_is_valid(compression: str) -> None:
    batch = batch_of(10, [True, False, False, True, True, False], compression)
    matcher = matcher_of(WANTED)
    assert await unmatched_ranges(batch, matcher, Scan(TrioClock())) == [(11, 12), (15, 15)]
    found, behind = await filter_batch(batch, matcher, 10, 1 << 20, Scan(TrioClock()))
    assert found is not None
    assert behind == 16
    assert list(iterate(found)) == matching([batch], 0)
    assert read_header(found).last_offset == 15


async def test_fully_matching_batch_is_unchanged() -> None:
    batch = batch_of(10, [True, True])
    assert await filter_batch(batch, matcher_of(WANTED), 10, 1 << 20, Scan(TrioClock())) == (batch, 12)
    assert await filter_batch(batch_of(10, [False]), matcher_of(WANTED), 10, 1 << 20, Scan(TrioClock())) == (
        None,
        11,
    )


async def test_undecodable_batch_matches_nothing() -> None:
    batch = bytearray(batch_of(10, [True, True], "gzip"))
    batch[70:75] = b"xxxxx"
    assert await unmatched_ranges(batch, matcher_of(WANTED), Scan(TrioClock())) == [(10, 11)]
    assert await filter_batch(batch, matcher_of(WANTED), 10, 1 << 20, Scan(TrioClock())) == (None, 12)


async def test_batch_with_forged_offsets_matches_nothing() -> None:
    apart = retain_records(batch_of(10, [True] * 100, "gzip"), [(10, 10), (109, 109)])
    assert apart is not None
    forged = claiming(apart, 2)
    validate(forged, BatchLimits())  # topics accept compressed batches without decoding them
    assert await unmatched_ranges(forged, matcher_of(WANTED), Scan(TrioClock())) == [(10, 11)]
    assert await filter_batch(forged, matcher_of(WANTED), 10, 1 << 20, Scan(TrioClock())) == (None, 12)


class Log:
    """A log that returns `at_once` batches per fetch."""

    def __init__(self, batches: list[bytes], at_once: int) -> None:
        self.batches = batches
        self.at_once = at_once
        self.end = read_header(batches[-1]).last_offset + 1

    def fetch(self, offset: int, wait_ms: int) -> Promise[Fetched]:
        found: list[Buffer] = [each for each in self.batches if read_header(each).last_offset >= offset]
        given = found[: self.at_once]
        promise: Promise[Fetched] = Promise()
        behind = read_header(given[-1]).last_offset + 1 if given else offset
        promise.resolve(Fetched(0, self.end, behind, given))
        return promise


@given(
    st.lists(st.lists(st.booleans(), min_size=1, max_size=6), min_size=1, max_size=6),
    st.integers(0, 8),
    st.integers(1, 600),
    st.integers(1, 3),
    st.sampled_from([1, 100]),
)
@settings(deadline=None)
def test_repeated_fetches_return_each_match_once_in_order(
    wanted: list[list[bool]], first: int, room_bytes: int, at_once: int, value_bytes: int
) -> None:
    batches, offset = [], 0
    for each in wanted:
        batches.append(batch_of(offset, each, value_bytes=value_bytes))
        offset += len(each)
    log, at = Log(batches, at_once), min(first, offset)

    async def read() -> list[Record]:
        found, position = list[Record](), at
        while position < log.end:
            fetched = await fetch_filtered(log.fetch, WANTED, position, room_bytes, 0, TrioClock())
            assert fetched.next_offset > position, "the fetch makes progress"
            found += [one for batch in fetched.batches for one in iterate(batch) if one.offset >= position]
            position = fetched.next_offset
        return found

    assert trio.run(read) == matching(batches, at)


async def test_batch_over_max_bytes_is_split_between_records() -> None:
    log = Log([batch_of(0, [True, False, True, True], "gzip", 200), batch_of(4, [True], "gzip", 200)], at_once=2)
    found = await fetch_filtered(log.fetch, WANTED, 0, 550, 0, TrioClock())
    assert [each.offset for batch in found.batches for each in iterate(batch)] == [0, 2]
    assert found.next_offset == 3, "the third one is still to come"


async def test_filtered_fetch_advances_past_hidden_records() -> None:
    def fetch(offset: int, wait_ms: int) -> Promise[Fetched]:
        promise: Promise[Fetched] = Promise()
        promise.resolve(Fetched(0, 8, 8, [batch_of(0, [False, False])] if offset < 2 else []))
        return promise

    for first in (0, 5):
        assert (await fetch_filtered(fetch, WANTED, first, 1 << 20, 0, TrioClock())).next_offset == 8


async def test_scan_of_many_batches_yields_to_the_event_loop(nursery: trio.Nursery) -> None:
    turns = 0

    async def count() -> None:
        nonlocal turns
        while True:
            turns += 1
            await trio.lowlevel.checkpoint()

    nursery.start_soon(count)
    log = Log([batch_of(at * 50, [False] * 50) for at in range(100)], at_once=100)
    assert (await fetch_filtered(log.fetch, WANTED, 0, 1 << 20, 0, TrioClock())).next_offset == 5_000
    assert turns >= 5_000 // (2 * SLICE_RECORDS)
    nursery.cancel_scope.cancel()


async def test_scan_limit_counts_decompressed_bytes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(filtered_fetch, "SCAN_BYTES", 50_000)
    log = Log([batch_of(at, [False], "gzip", 20_000) for at in range(10)], at_once=10)
    assert (await fetch_filtered(log.fetch, WANTED, 0, 1 << 20, 0, TrioClock())).next_offset == 3


@pytest.mark.parametrize("wanted", [WANTED, Filter(headers={"h": "v"}), Filter(headers={"h": "w"})])
async def test_large_batch_is_filtered_in_a_thread(wanted: Filter) -> None:
    batch = batch_of(10, [True, False, True], "gzip", value_bytes=INLINE_BYTES_MAX)
    matcher, threads = matcher_of(wanted), Threads()
    assert await unmatched_ranges(batch, matcher, Scan(TrioClock(), threads)) == await unmatched_ranges(
        batch, matcher, Scan(TrioClock())
    )
    assert threads.works == 1
    some = await filter_batch(batch, matcher, 10, 1 << 20, Scan(TrioClock(), threads))
    assert some == await filter_batch(batch, matcher, 10, 1 << 20, Scan(TrioClock()))
