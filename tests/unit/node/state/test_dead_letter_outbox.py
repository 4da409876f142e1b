"""The outbox: in order, in batches that follow from the log alone, and idempotent."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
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
    pack_dead_letters,
    producer_of,
)
from plait.wire.batch import BatchBuilder, check_records, checksum, decompress_body, iterate, read_header
from plait.wire.checks import TIMESTAMP_MS_MAX
from plait.wire.dead_letters import Death, died, read_deaths, unseen_deaths
from plait.wire.delivery import Delivery, read_delivery
from plait.wire.header import HEADER_BYTES
from replication.machine.interface import Entry, Range
from replication.storage.log import GroupLog
from tests.unit.node.memory_log import MemoryLog, batch_entry, entry_with

T = TypeVar("T")
LETTER = DeadLetterSource("jobs", 7)
STAMP = 5_000


def put(outbox: Outbox, ranges: list[Range], why: int = OVERFLOW) -> None:
    outbox.add([(first, last, why) for first, last in ranges], STAMP)


def head(outbox: Outbox) -> Range:
    return outbox.head()[:2]


def never_delivered(offset: int) -> RecordState:
    return UNDELIVERED


def test_what_was_given_up_first_is_moved_first() -> None:
    outbox = Outbox()
    put(outbox, [(5, 6), (2, 2)])
    assert (head(outbox), outbox.records) == ((5, 6), 3)
    assert outbox.complete(5, 6)
    assert head(outbox) == (2, 2)
    assert outbox.complete(2, 2)
    assert not outbox
    assert (outbox.moved, outbox.records) == (3, 0)


def test_a_long_range_is_moved_piece_by_piece() -> None:
    outbox = Outbox()
    put(outbox, [(0, 2 * MOVE_RECORDS)])
    assert head(outbox) == (0, MOVE_RECORDS - 1)
    assert outbox.complete(0, 9)
    assert head(outbox) == (10, MOVE_RECORDS + 9)


def test_the_first_range_stays_what_it_is_and_the_others_grow() -> None:
    outbox = Outbox()
    for offset in range(10):
        put(outbox, [(offset, offset)])
    assert head(outbox) == (0, 0), "it may be under way already"
    outbox.complete(0, 0)
    assert head(outbox) == (1, 9)
    put(outbox, [(10, 10)])
    assert head(outbox) == (1, 9)


@pytest.mark.parametrize("moved", [(0, 0), (3, 3), (2, 9), (2, 1)])
def test_word_of_a_move_that_is_not_of_the_head_changes_nothing(moved: Range) -> None:
    outbox = Outbox()
    put(outbox, [(2, 4)])
    before = outbox.snapshot()
    assert not outbox.complete(*moved)
    assert outbox.snapshot() == before
    assert not Outbox().complete(0, 0)


RANGES = st.lists(st.tuples(st.integers(0, 30), st.integers(0, 3)).map(lambda pair: (pair[0], sum(pair))))


@given(RANGES, st.integers(0, 10), RANGES)
def test_a_restored_outbox_goes_on_like_the_one_that_was_kept(
    before: list[Range], moves: int, after: list[Range]
) -> None:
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


def source_of(*values: bytes) -> tuple[MemoryLog, RecordCache]:
    log = MemoryLog([batch_entry(offset + 1, offset, value) for offset, value in enumerate(values)])
    return log, RecordCache(cast(GroupLog, log))


async def test_a_packed_batch_says_where_each_record_comes_from_and_continues_the_sequence() -> None:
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
        "plait.dead-letter.offset": b"2",
        "plait.dead-letter.deliveries": b"0",
        "plait.dead-letter.time": b"5000",
    }


async def test_a_dead_letter_says_why_and_asks_for_nothing_that_held_in_its_queue_only() -> None:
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
    "a time before all times": lambda batch: pack_into(">q", batch, 27, 5),
    "a header whose name is no text": lambda batch: forge(batch, b"name", b"n\xffme"),
    "a value that is longer than its record": lambda batch: forge(batch, b"\x0afirst", b"\x7efirst"),
}


def forge(batch: bytearray, old: bytes, new: bytes) -> None:
    batch[:] = batch.replace(old, new, 1)


@pytest.mark.parametrize("damage", FORGED)
async def test_whatever_a_topic_has_taken_unopened_becomes_a_dead_letter(damage: str) -> None:
    """One that could not be packed would hold up all behind it, and an exception would end the node."""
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


async def test_letters_from_both_ends_of_time_are_sent_together() -> None:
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


async def test_of_a_batch_that_nobody_can_open_there_are_dead_letters_too() -> None:
    """Its consumer was gone, or its leader, before anybody knew that it is to be passed over."""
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
    """Does at once what threads do."""

    def spawn(self, name: str, run: Callable[..., Awaitable[Any]], *args: Any) -> None:
        raise AssertionError("nothing is spawned")

    async def offload(self, lane: str, work: Callable[[], T]) -> T:
        return work()


async def test_a_batch_that_takes_long_to_open_is_sent_with_many_others_behind_it() -> None:
    """So many that it is open no more when its records are packed; an exception would end the node."""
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
    """A message that died so before, the first time first, as an outbox brings it to the next queue."""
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
async def test_what_died_where_it_is_to_go_and_nobody_had_since_goes_no_further(
    deaths: list[Death], to: str, goes: bool
) -> None:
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
async def test_a_message_that_somebody_has_sent_on_its_way_again_has_it_all_before_it(sender: int) -> None:
    """A client, with the headers of another message, or a redrive."""
    outbox = Outbox()
    outbox.set_target("A")
    put(outbox, [(0, 0)], EXPIRED)
    source = RecordCache(cast(GroupLog, MemoryLog([letter_of(0, [A, B], sender)])))
    batch, _ = await pack_dead_letters(source, outbox, LETTER, never_delivered)
    (record,) = iterate(batch)
    assert [death.queue for death in unseen_deaths(record.headers)] == ["jobs"]
    assert [death.queue for death in read_deaths(record.headers)] == ["jobs", "B", "A"]


async def test_who_follows_lost_letters_is_not_taken_for_them() -> None:
    _, source = source_of(*([b"x"] * 9))
    outbox = Outbox()
    put(outbox, [(2, 3), (0, 1), (5, 8)])
    outbox.complete(2, 2)
    outbox.drop_before(3)
    assert ([*outbox.ranges()], outbox.records) == ([(3, 3), (5, 8)], 5), "the head may be on its way"
    assert (outbox.epoch, outbox.moved) == (0, 1)
    outbox.drop_before(7)
    assert ([*outbox.ranges()], outbox.records) == ([(7, 8)], 2)
    header = read_header((await pack_dead_letters(source, outbox, LETTER, never_delivered))[0])
    assert (header.producer_epoch, header.base_sequence) == (1, 0)
    assert Outbox.restored(outbox.snapshot()).snapshot() == outbox.snapshot()
    outbox.drop_before(99)
    outbox.drop_before(99)
    assert (bool(outbox), outbox.records, outbox.epoch) == (False, 0, 2)


def test_what_goes_nowhere_leaves_no_gap_in_the_numbers() -> None:
    outbox = Outbox()
    put(outbox, [(0, 5)])
    assert outbox.complete(0, 2, sent=False)
    assert (outbox.moved, outbox.records, head(outbox)) == (0, 3, (3, 5))


def test_what_is_given_up_for_another_reason_or_at_another_time_is_not_moved_together() -> None:
    outbox = Outbox()
    outbox.add([(0, 0, OVERFLOW), (1, 1, OVERFLOW), (2, 2, OVERFLOW), (3, 3, EXPIRED)], 5)
    outbox.add([(4, 4, EXPIRED)], 6)
    found = []
    while outbox:
        found.append(tuple(outbox.head()))
        outbox.complete(*head(outbox))
    assert found == [(0, 0, OVERFLOW, 5), (1, 2, OVERFLOW, 5), (3, 3, EXPIRED, 5), (4, 4, EXPIRED, 6)]


def test_an_outbox_of_before_there_were_reasons_is_read() -> None:
    outbox = Outbox.restored([7, [[1, 2], [5, 5]]])
    assert (outbox.moved, outbox.records, tuple(outbox.head())) == (7, 3, (1, 2, OVERFLOW, 0))


@pytest.mark.parametrize("cold", [0, 2, 10])
async def test_a_batch_ends_where_it_is_large_enough_wherever_its_records_lie(
    cold: int, monkeypatch: pytest.MonkeyPatch
) -> None:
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


def test_at_each_new_queue_the_outbox_is_another_producer() -> None:
    """Else one that comes back to a queue would leave a gap in its numbers there, and be refused for ever."""
    outbox = Outbox()
    put(outbox, [(0, 5)])
    seen = []
    for queue in ("a", "b", "a"):
        outbox.set_target(queue)
        seen.append(producer_of(7, outbox.target))
        outbox.complete(*outbox.head()[:2])
        put(outbox, [(6 + len(seen), 6 + len(seen))])
    assert seen[0] == OUTBOX_PRODUCERS + 7, "as it was before directions were written down"
    assert len(set(seen)) == 3


def test_an_outbox_that_goes_nowhere_is_emptied_and_begins_anew() -> None:
    outbox = Outbox()
    put(outbox, [(0, 1), (4, 4)])
    before = producer_of(7, outbox.target)
    outbox.set_target("")
    assert [outbox.pop(), outbox.pop()] == [(0, 1), (4, 4)]
    assert (bool(outbox), outbox.records) == (False, 0)
    outbox.set_target("a")
    assert producer_of(7, outbox.target) != before, "what was on its way may have arrived there"


def test_what_was_not_sent_can_be_taken_back_the_last_ones_first() -> None:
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
