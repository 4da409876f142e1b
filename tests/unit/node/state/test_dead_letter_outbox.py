"""The dead-letter outbox moves records in order, in deterministic and idempotent batches."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from itertools import product
from struct import pack_into
from typing import Any, TypeVar, cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.delivery.record_state import (
    DEAD_LETTER_PENDING,
    DELIVERIES,
    EXPIRED,
    OVERFLOW,
    UNDELIVERED,
    RecordState,
)
from node.records.cache import CACHED_BATCHES_MAX, RecordCache
from node.records.decompress import INLINE_BYTES_MAX
from node.records.entries import ENVELOPE_BYTES
from node.state import dead_letter_outbox as outbox_module
from node.state.dead_letter_outbox import (
    MOVE_RECORDS,
    OUTBOX_PRODUCERS,
    DeadLetterSource,
    Outbox,
    kept_headers,
    pack_dead_letters,
    producer_of,
)
from plait.wire.batch import BatchBuilder, check_records, checksum, decompress_body, iterate, read_header
from plait.wire.batch.checks import TIMESTAMP_MS_MAX
from plait.wire.batch.header import HEADER_BYTES
from plait.wire.headers.dead_letters import Death, died, read_deaths, unseen_deaths
from plait.wire.headers.delivery import Delivery, read_delivery
from replication.machine.interface import Entry, Range
from replication.storage.log import GroupLog
from tests.unit.node.memory_log import MemoryLog, batch_entry, entry_with
from tests.unit.node.state.dead_letter_outbox_helpers import source_of

T = TypeVar("T")
LETTER = DeadLetterSource("jobs", 7)
STAMP = 5_000


def put(outbox: Outbox, ranges: list[Range], why: int = OVERFLOW) -> None:
    outbox.add([(first, last, why) for first, last in ranges], STAMP)


def head(outbox: Outbox) -> Range:
    return outbox.head()[:2]


def never_delivered(offset: int) -> RecordState:
    return UNDELIVERED


def test_outbox_is_fifo() -> None:
    outbox = Outbox()
    put(outbox, [(5, 6), (2, 2)])
    assert (head(outbox), outbox.records) == ((5, 6), 3)
    assert outbox.complete(5, 6)
    assert head(outbox) == (2, 2)
    assert outbox.complete(2, 2)
    assert not outbox
    assert (outbox.moved, outbox.records) == (3, 0)


def test_long_range_is_moved_in_chunks() -> None:
    outbox = Outbox()
    put(outbox, [(0, 2 * MOVE_RECORDS)])
    assert head(outbox) == (0, MOVE_RECORDS - 1)
    assert outbox.complete(0, 9)
    assert head(outbox) == (10, MOVE_RECORDS + 9)


def test_head_range_is_fixed_while_later_ranges_merge() -> None:
    outbox = Outbox()
    for offset in range(10):
        put(outbox, [(offset, offset)])
    assert head(outbox) == (0, 0), "the head may already be in flight"
    outbox.complete(0, 0)
    assert head(outbox) == (1, 9)
    put(outbox, [(10, 10)])
    assert head(outbox) == (1, 9)


@pytest.mark.parametrize("moved", [(0, 0), (3, 3), (2, 9), (2, 1)])
def test_completion_that_does_not_match_the_head_is_ignored(moved: Range) -> None:
    outbox = Outbox()
    put(outbox, [(2, 4)])
    before = outbox.snapshot()
    assert not outbox.complete(*moved)
    assert outbox.snapshot() == before
    assert not Outbox().complete(0, 0)


RANGES = st.lists(st.tuples(st.integers(0, 30), st.integers(0, 3)).map(lambda pair: (pair[0], sum(pair))))


@given(RANGES, st.integers(0, 10), RANGES)
def test_restored_outbox_behaves_identically(before: list[Range], moves: int, after: list[Range]) -> None:
    outbox = Outbox()
    put(outbox, before)
    for _ in range(min(moves, len(before))):
        outbox.complete(*head(outbox)) if outbox else None
    restored = Outbox.restored(outbox.snapshot())
    for each in (outbox, restored):
        put(each, after)
    assert restored.snapshot() == outbox.snapshot()
    assert restored.records == outbox.records
    while outbox:
        assert head(restored) == head(outbox)
        moved = head(outbox)
        assert restored.complete(*moved)
        assert outbox.complete(*moved)


@pytest.mark.parametrize("value_bytes", [0, 7_950, 8_000])
def test_batch_closes_where_a_leader_without_partition_headers_closes_it(value_bytes: int) -> None:
    def record_bytes(value: bytes, headers: list[tuple[str, bytes]]) -> int:
        builder = BatchBuilder()
        empty_bytes = builder.size_bytes
        builder.append(value, None, headers, timestamp_ms=1)
        return builder.size_bytes - empty_bytes

    added = [(name, b"12") for name in outbox_module.UNCOUNTED_HEADERS]
    for count, more_bytes in product((0, 62, 63), range(90)):  # across the sizes at which a varint grows
        value, old = bytes(value_bytes + more_bytes), [("a", b"")] * count
        new_bytes = record_bytes(value, old + added)
        added_bytes = outbox_module.bytes_added_by(outbox_module.UNCOUNTED_HEADERS, old + added, new_bytes)
        assert new_bytes - added_bytes == record_bytes(value, old)


async def test_partition_header_does_not_shorten_a_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outbox_module, "MOVE_BYTES", 2_000)
    _, source = source_of(*[b"a"] * 50)
    outbox = Outbox()
    put(outbox, [(0, 49)])
    _, moved = await pack_dead_letters(source, outbox, LETTER, never_delivered)
    monkeypatch.setattr(outbox_module, "Death", lambda *fields: Death(*fields[:6]))  # as in 0.5.0
    batch, moved_before = await pack_dead_letters(source, outbox, LETTER, never_delivered)
    assert b"partition" not in batch
    assert moved == moved_before != (0, 49)


async def test_batch_has_origin_headers_and_continues_the_sequence() -> None:
    _, source = source_of(b"a", b"b", b"c")
    outbox = Outbox()
    put(outbox, [(0, 2)])
    outbox.complete(0, 0)
    batch, moved = await pack_dead_letters(source, outbox, LETTER, never_delivered)
    header = read_header(batch)
    assert moved == (1, 2)
    assert (header.producer_id, header.producer_epoch, header.base_sequence) == (OUTBOX_PRODUCERS + 7, 0, 1)
    records = list(iterate(batch))
    assert [record.value for record in records] == [b"b", b"c"]
    assert dict(records[1].headers) == {
        "plait.dead-letter.reason": b"overflow",
        "plait.dead-letter.queue": b"jobs",
        "plait.dead-letter.partition": b"0",
        "plait.dead-letter.offset": b"2",
        "plait.dead-letter.deliveries": b"0",
        "plait.dead-letter.time": b"5000",
    }


async def test_dead_letter_has_a_reason_and_drops_queue_specific_options() -> None:
    asked = Delivery(delay_ms=5, ttl_ms=6, priority=7, group="g", dedup="d", deliver_at_ms=8, expires_at_ms=9)
    entry = batch_entry(1, 0, b"a", headers=[("mine", b"1"), *asked.headers()])
    outbox = Outbox()
    put(outbox, [(0, 0)], DELIVERIES)
    delivered = RecordState(DEAD_LETTER_PENDING, 3, 1_234)
    source = RecordCache(cast(GroupLog, MemoryLog([entry])))
    batch, _ = await pack_dead_letters(source, outbox, LETTER, lambda offset: delivered)
    (record,) = iterate(batch)
    headers = dict(record.headers)
    assert read_delivery(record.headers) == Delivery(priority=7, group="g")
    assert headers["mine"] == b"1"
    assert headers["plait.dead-letter.reason"] == b"max-deliveries"
    assert headers["plait.dead-letter.deliveries"] == b"3"
    assert headers["plait.dead-letter.first-delivery"] == b"1234"


FORGED = {
    "negative timestamp": lambda batch: pack_into(">q", batch, 27, 5),
    "header name is not UTF-8": lambda batch: forge(batch, b"name", b"n\xffme"),
    "a value that is longer than its record": lambda batch: forge(batch, b"\x0afirst", b"\x7efirst"),
}


def forge(batch: bytearray, old: bytes, new: bytes) -> None:
    batch[:] = batch.replace(old, new, 1)


@pytest.mark.parametrize("damage", FORGED)
async def test_malformed_record_can_be_dead_lettered(damage: str) -> None:
    """A record that cannot be packed would block the outbox, and an exception would stop the node."""
    builder = BatchBuilder(base_timestamp_ms=1_000)
    builder.append(b"first", headers=[("name", b"1")], timestamp_ms=0)
    builder.append(b"second", timestamp_ms=1_000)
    batch = bytearray(builder.build())
    FORGED[damage](batch)
    pack_into(">I", batch, 17, checksum(batch))
    outbox = Outbox()
    put(outbox, [(0, 1)], DELIVERIES)
    source = RecordCache(cast(GroupLog, MemoryLog([entry_with(1, 0, bytes(batch))])))
    letters, moved = await pack_dead_letters(source, outbox, LETTER, never_delivered)
    first, second = iterate(letters)
    assert moved == (0, 1)
    assert b"first" in (first.value or b"")
    assert second.value == b"second"
    assert [dict(each.headers)["plait.dead-letter.offset"] for each in (first, second)] == [b"0", b"1"]
    check_records(decompress_body(letters, read_header(letters)), read_header(letters))


async def test_extreme_timestamps_fit_in_one_batch() -> None:
    entries = []
    for offset, timestamp_ms in enumerate((-1, TIMESTAMP_MS_MAX, 0)):
        builder = BatchBuilder()
        builder.append(b"x", timestamp_ms=timestamp_ms)
        entries.append(entry_with(offset + 1, offset, builder.build()))
    outbox = Outbox()
    put(outbox, [(0, 2)])
    letters, _ = await pack_dead_letters(
        RecordCache(cast(GroupLog, MemoryLog(entries))), outbox, LETTER, never_delivered
    )
    assert [record.timestamp_ms for record in iterate(letters)] == [-1, TIMESTAMP_MS_MAX, 0]


async def test_undecodable_batch_yields_empty_dead_letters() -> None:
    """The consumer or leader failed before the batch was found to be undecodable."""
    broken = bytearray(batch_entry(1, 0, b"first", b"second", compression="gzip").payload[ENVELOPE_BYTES:])
    broken[HEADER_BYTES:] = bytes(len(broken) - HEADER_BYTES)
    entries = [entry_with(1, 0, bytes(broken)), batch_entry(2, 2, b"third")]
    outbox = Outbox()
    put(outbox, [(0, 2)], DELIVERIES)
    source, of_a_topic = RecordCache(cast(GroupLog, MemoryLog(entries))), DeadLetterSource("orders", 7, "eu")
    letters, moved = await pack_dead_letters(source, outbox, of_a_topic, never_delivered)
    assert moved == (0, 2)
    assert [record.value for record in iterate(letters)] == [b"", b"", b"third"]


class Threads:
    """Runs offloaded work inline."""

    def spawn(self, name: str, run: Callable[..., Awaitable[Any]], *args: Any) -> None:
        raise AssertionError("nothing is spawned")

    async def offload(self, thread_queue: str, work: Callable[[], T]) -> T:
        return work()


async def test_large_batch_evicted_from_the_cache_is_still_packed() -> None:
    """The later batches evict the large one from the cache before it is packed."""
    large = [b"x" * INLINE_BYTES_MAX] * 2
    entries = [batch_entry(1, 0, *large, compression="gzip")]
    entries += [batch_entry(offset, offset, b"small") for offset in range(2, 2 + CACHED_BATCHES_MAX)]
    outbox = Outbox()
    put(outbox, [(0, 1 + CACHED_BATCHES_MAX)], EXPIRED)
    source = RecordCache(cast(GroupLog, MemoryLog(entries)), Threads())
    letters, moved = await pack_dead_letters(source, outbox, LETTER, never_delivered)
    assert moved == (0, 1 + CACHED_BATCHES_MAX)
    assert [record.value for record in iterate(letters)] == [*large, *[b"small"] * CACHED_BATCHES_MAX]


def letter_of(offset: int, deaths: list[Death], producer_id: int = OUTBOX_PRODUCERS + 9) -> Entry:
    """Build an entry as an outbox would send it, with these dead-letter events, oldest first."""
    headers: list[tuple[str, bytes | None]] = []
    for death in deaths:
        headers = died(headers, death, len(unseen_deaths(headers)) if not death.deliveries else 0)
    builder = BatchBuilder(producer_id=producer_id, producer_epoch=0, base_sequence=0)
    builder.append(b"a", headers=headers, timestamp_ms=1_000)
    return entry_with(offset + 1, offset, builder.build())


A, B, C = (Death("expired", queue, 0, 0, 5) for queue in "ABC")
SEEN = Death("rejected", "B", 0, 1, 5)


@pytest.mark.parametrize(
    ("deaths", "to", "goes"),
    [
        ([], "A", True),
        ([], "jobs", False),
        ([A], "A", False),
        ([A, B, C], "A", False),
        ([A, B, C], "D", True),
        ([A, SEEN], "A", True),
        ([A, SEEN, C], "A", True),
        ([A, SEEN, C], "C", False),
    ],
)
async def test_dead_letter_cycle_without_a_delivery_is_dropped(deaths: list[Death], to: str, goes: bool) -> None:
    log = MemoryLog([letter_of(0, deaths), letter_of(1, deaths), letter_of(2, [])])
    outbox = Outbox()
    outbox.set_target(to)
    put(outbox, [(0, 2)], EXPIRED)
    source = RecordCache(cast(GroupLog, log))
    batch, ended = await pack_dead_letters(source, outbox, LETTER, never_delivered)
    assert bool(batch) is goes
    if to != "jobs":
        assert ended == ((0, 2) if goes else (0, 1))
    batch, _ = await pack_dead_letters(source, outbox, LETTER, lambda _: RecordState(DEAD_LETTER_PENDING, 1, 5))
    assert batch, "a consumer had it here"


@pytest.mark.parametrize("sender", [-1, 5, OUTBOX_PRODUCERS + (1 << 32) + 9])
async def test_republishing_resets_cycle_detection(sender: int) -> None:
    """The sender is a client that copied the headers, or a redrive."""
    outbox = Outbox()
    outbox.set_target("A")
    put(outbox, [(0, 0)], EXPIRED)
    source = RecordCache(cast(GroupLog, MemoryLog([letter_of(0, [A, B], sender)])))
    batch, _ = await pack_dead_letters(source, outbox, LETTER, never_delivered)
    (record,) = iterate(batch)
    assert [death.queue for death in unseen_deaths(record.headers)] == ["jobs"]
    assert [death.queue for death in read_deaths(record.headers)] == ["jobs", "B", "A"]


async def test_dropping_the_head_starts_a_new_producer_epoch() -> None:
    _, source = source_of(*([b"x"] * 9))
    outbox = Outbox()
    put(outbox, [(2, 3), (0, 1), (5, 8)])
    outbox.complete(2, 2)
    outbox.drop_before(3)
    assert ([*outbox.ranges()], outbox.records) == ([(3, 3), (5, 8)], 5), "the head may be in flight"
    assert (outbox.epoch, outbox.moved) == (0, 1)
    outbox.drop_before(7)
    assert ([*outbox.ranges()], outbox.records) == ([(7, 8)], 2)
    header = read_header((await pack_dead_letters(source, outbox, LETTER, never_delivered))[0])
    assert (header.producer_epoch, header.base_sequence) == (1, 0)
    assert Outbox.restored(outbox.snapshot()).snapshot() == outbox.snapshot()
    outbox.drop_before(99)
    outbox.drop_before(99)
    assert (bool(outbox), outbox.records, outbox.epoch) == (False, 0, 2)


def test_unsent_records_leave_no_sequence_gap() -> None:
    outbox = Outbox()
    put(outbox, [(0, 5)])
    assert outbox.complete(0, 2, sent=False)
    assert (outbox.moved, outbox.records, head(outbox)) == (0, 3, (3, 5))


def test_ranges_merge_only_with_equal_reason_and_time() -> None:
    outbox = Outbox()
    outbox.add([(0, 0, OVERFLOW), (1, 1, OVERFLOW), (2, 2, OVERFLOW), (3, 3, EXPIRED)], 5)
    outbox.add([(4, 4, EXPIRED)], 6)
    found = []
    while outbox:
        found.append(outbox.head()[:4])
        outbox.complete(*head(outbox))
    assert found == [(0, 0, OVERFLOW, 5), (1, 2, OVERFLOW, 5), (3, 3, EXPIRED, 5), (4, 4, EXPIRED, 6)]


def test_old_snapshot_without_reasons_is_restored() -> None:
    outbox = Outbox.restored([7, [[1, 2], [5, 5]]])
    assert (outbox.moved, outbox.records, tuple(outbox.head())) == (7, 3, (1, 2, OVERFLOW, 0, ""))


@pytest.mark.parametrize("cold", [0, 2, 10])
async def test_batch_boundaries_do_not_depend_on_the_cache(cold: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outbox_module, "MOVE_BYTES", 1_000)
    log, source = source_of(*([b"x" * 400] * 10))
    log.hot_from = cold
    outbox = Outbox()
    put(outbox, [(0, 9)])
    moves: list[Any] = []
    while outbox:
        batch, moved = await pack_dead_letters(source, outbox, LETTER, never_delivered)
        assert [record.value for record in iterate(batch)] == [b"x" * 400] * (moved[1] - moved[0] + 1)
        again, same = await pack_dead_letters(source, outbox, LETTER, never_delivered)
        assert (bytes(again), same) == (bytes(batch), moved)
        outbox.complete(*moved)
        moves.append(moved)
    assert moves == [(0, 1), (2, 3), (4, 5), (6, 7), (8, 9)]


def test_each_target_change_uses_a_new_producer_id() -> None:
    """Otherwise, returning to an earlier target would leave a sequence gap there and be rejected forever."""
    outbox = Outbox()
    put(outbox, [(0, 5)])
    seen = []
    for queue in ("a", "b", "a"):
        outbox.set_target(queue)
        seen.append(producer_of(7, outbox.target))
        outbox.complete(*outbox.head()[:2])
        put(outbox, [(6 + len(seen), 6 + len(seen))])
    assert seen[0] == OUTBOX_PRODUCERS + 7, "the first target keeps the original producer id"
    assert len(set(seen)) == 3


def test_outbox_without_a_target_is_drained_and_changes_producer_id() -> None:
    outbox = Outbox()
    put(outbox, [(0, 1), (4, 4)])
    before = producer_of(7, outbox.target)
    outbox.set_target("")
    assert [outbox.pop(), outbox.pop()] == [(0, 1), (4, 4)]
    assert (bool(outbox), outbox.records) == (False, 0)
    outbox.set_target("a")
    assert producer_of(7, outbox.target) != before, "an in-flight batch may have been stored"


def test_cancel_removes_unsent_records_newest_first() -> None:
    outbox = Outbox()
    outbox.add([(0, MOVE_RECORDS + 9, 1)], 5)
    outbox.add([(2_000, 2_004, 1), (3_000, 3_000, 1)], 6)
    assert outbox.cancel(3, head=False) == [(3_000, 3_000), (2_003, 2_004)]
    assert outbox.cancel(8, head=False) == [(2_000, 2_002), (MOVE_RECORDS + 5, MOVE_RECORDS + 9)]
    assert outbox.cancel(99, head=False) == [(MOVE_RECORDS, MOVE_RECORDS + 4)]
    assert outbox.cancel(99, head=False) == []
    assert (outbox.records, outbox.head()[:2]) == (MOVE_RECORDS, (0, MOVE_RECORDS - 1))
    assert outbox.cancel(99_999, head=True) == [(0, MOVE_RECORDS - 1)]
    assert (outbox.records, bool(outbox)) == (0, False)


def test_invalid_delivery_options_of_an_old_topic_record_do_not_block_its_move() -> None:
    builder = BatchBuilder()
    builder.append(
        b"x", headers=[("plait.priority", b"high"), ("plait.group", b"\xff"), ("mine", b"1")], timestamp_ms=1
    )
    (record,) = iterate(builder.build())
    assert kept_headers(record) == [("mine", b"1")]
