"""Log compaction, compared with a dict: a full read yields the latest value of each key."""

from __future__ import annotations

from dataclasses import replace
from random import Random
from typing import Any
from unittest.mock import patch

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from cluster.model.topic_settings import TopicSettings
from node.partition.retention import compaction as cleaning
from node.records.validation import check_keys
from node.state import compaction
from node.state.commands import retention
from node.state.machine import PartitionState
from plait.wire.batch import BatchBuilder, read_header
from plait.wire.errors import BatchInvalid
from tests.partition_commands import Command
from tests.sampling import sampled
from tests.unit.node.memory_log import command_entry
from tests.unit.node.partition.retention.compaction_helpers import World

TOMBSTONE_MS = 50_000


def settings(**values: Any) -> TopicSettings:
    return TopicSettings(cleanup="compact", tombstone_ms=TOMBSTONE_MS, **values)


async def test_latest_record_per_key_keeps_its_offset(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        world = World(nursery, settings())
        world.publish(("a", b"1"), ("b", b"1"), ("a", b"2"))
        world.publish(("c", b"1"), ("a", b"3"))
        await world.compact()
        assert world.pairs() == [("b", b"1"), ("c", b"1"), ("a", b"3")]
        assert [record.offset for record in world.visible()] == [1, 3, 4]
        assert world.state.backlog_records() == 3
        assert (world.passes, world.cleaner.due_ms(world.stamp_ms)) == (1, None), "there is nothing more to do"


@pytest.mark.parametrize("longer", ["compact_lag_ms", "tombstone_ms"])
async def test_running_pass_respects_increased_retention(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, longer: str
) -> None:
    async with trio.open_nursery() as nursery:
        world = World(nursery, settings())
        world.publish(("a", None), ("b", b"1"))
        await world.compact()
        world.stamp_ms += 2 * TOMBSTONE_MS
        world.publish(("b", b"2"))
        read = world.log.read_from_offset

        async def changed_meanwhile(*where: int) -> Any:
            values: dict[str, Any] = {longer: 100 * TOMBSTONE_MS}
            world.cleaner.apply_settings(replace(settings(), **values))
            return await read(*where)

        monkeypatch.setattr(world.log, "read_from_offset", changed_meanwhile)
        await world.compact()
        assert (("a", None) if longer == "tombstone_ms" else ("b", b"1")) in world.pairs()


async def test_disabling_compaction_cancels_a_queued_pass(autojump_clock: MockClock) -> None:
    """The pass was already due and waiting for the compaction lock."""
    async with trio.open_nursery() as nursery:
        world = World(nursery, settings())
        world.publish(("a", b"1"), ("a", b"2"))
        async with world.cleaner._lock:
            world.cleaner.poll(world.stamp_ms)
            await trio.testing.wait_all_tasks_blocked()
            world.cleaner.apply_settings(TopicSettings())
            world.publish(("a", b"3"), ("a", b"4"))
        await world._done.wait()
        assert [value for _, value in world.pairs()] == [b"1", b"2", b"3", b"4"]
        world.cleaner.apply_settings(settings())
        await world.compact()
        assert world.pairs() == [("a", b"4")]


async def test_tombstones_expire_except_the_last_record(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        world = World(nursery, settings())
        world.publish(("a", b"1"), ("b", b"1"), ("a", None), ("b", None))
        await world.compact()
        assert world.pairs() == [("a", None), ("b", None)]
        due_ms = world.cleaner.due_ms(world.stamp_ms)
        assert due_ms == world.stamp_ms + TOMBSTONE_MS
        world.stamp_ms = due_ms
        await world.compact()
        assert world.pairs() == [("b", None)]
        assert world.cleaner.due_ms(world.stamp_ms + 10 * TOMBSTONE_MS) is None
        world.stamp_ms += 2_000
        world.publish(("c", b"1"))
        await world.compact()
        assert world.pairs() == [("c", b"1")]


async def test_last_stable_record_is_kept_during_a_transaction(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        world = World(nursery, settings())
        world.publish(("a", b"1"), ("b", b"1"), ("a", None), ("b", None))
        await world.compact()
        world.submit([Command.BEGIN_TRANSACTION, 7, 0, 1 << 60])
        world.publish(("c", b"1"), transaction=(7, 0))
        world.stamp_ms += TOMBSTONE_MS
        await world.compact()
        assert world.state.last_stable_offset == 4
        assert world.pairs() == [("b", None), ("c", b"1")], "readers can still reach the last stable offset"


async def test_shared_subscription_skips_compacted_records(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        world = World(nursery, settings())
        world.submit([Command.SUBSCRIBE, "billing", 0])
        world.publish(("a", b"1"), ("b", b"1"), ("a", b"2"), ("a", b"3"), ("c", b"1"))
        await world.compact()
        shared = world.state.shared["billing"]
        entry = command_entry(100, world.stamp_ms, [Command.LEASE, "billing", "1.1.1", 30_000, [[0, 4]]])
        ((lease_id, runs),) = world.state.apply(entry)
        assert runs == [(1, 1, 1), (3, 4, 1)]
        assert shared.window.leased_count == 3
        settled = shared.ack(world.stamp_ms, [(lease_id, 0, 4)])
        assert (settled.records, shared.window.floor, shared.backlog_records(5)) == (3, 5, 0)


async def test_records_within_the_compaction_lag_are_kept(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        world = World(nursery, settings(compact_lag_ms=10_000))
        world.publish(("a", b"1"), ("a", b"2"))
        world.stamp_ms += 5_000
        world.publish(("a", b"3"), ("a", b"4"))
        await world.compact()
        assert len(world.visible()) == 4
        world.stamp_ms += 5_000
        await world.compact()
        assert world.pairs() == [("a", b"2"), ("a", b"3"), ("a", b"4")]
        world.stamp_ms += 5_000
        await world.compact()
        assert world.pairs() == [("a", b"4")]


def test_more_keys_than_fit_into_memory_take_more_passes() -> None:
    async def compact_fully() -> World:
        async with trio.open_nursery() as nursery:
            world = World(nursery, settings())
            for number in range(5):
                world.publish(*((f"key {at}", b"%d" % number) for at in range(20)))
            while (due_ms := world.cleaner.due_ms(world.stamp_ms)) is not None:
                world.stamp_ms = max(world.stamp_ms, due_ms)
                await world.compact()
            return world

    with patch.multiple(cleaning, CHUNK_BYTES=300, KEYS_MAX=7):  # no fixtures, because a mutant runs this test
        world = trio.run(compact_fully, clock=MockClock(autojump_threshold=0))
    assert world.passes > 5
    assert world.pairs() == [(f"key {at}", b"4") for at in range(20)]


async def test_leader_lifts_the_gap_limit_of_a_partition_from_an_old_release(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        world = World(nursery, TopicSettings())
        world.publish(("a", b"1"), ("a", b"2"))
        assert world.cleaner.due_ms(world.stamp_ms) is None
        world.submit(retention.compact(compaction.pack_ranges([(0, 0)])))
        assert world.cleaner.due_ms(world.stamp_ms) == world.stamp_ms
        await world.compact()
        assert world.state.compaction.is_unlimited
        assert world.pairs() == [("a", b"2")]


def test_records_without_a_key_are_refused() -> None:
    builder = BatchBuilder()
    builder.append(b"1", b"a", timestamp_ms=1)
    check_keys(builder.build(), read_header(builder.build()))
    builder.append(b"2", timestamp_ms=1)
    batch = builder.build()
    with pytest.raises(BatchInvalid, match="record 1 of the batch has no key"):
        check_keys(batch, read_header(batch))


class Reader:
    """Reads slowly from the start and keeps the latest value of each key."""

    def __init__(self, world: World) -> None:
        self.since_ms = world.stamp_ms
        self.offset = 0
        self.known: dict[bytes | None, bytes] = {}

    def read(self, world: World, count: int) -> None:
        for record in world.visible(self.offset)[:count]:
            self.offset = record.offset + 1
            if record.value is None:
                self.known.pop(record.key, None)
            else:
                self.known[record.key] = record.value


@pytest.mark.parametrize("seed", sampled(range(8), range(3)))
async def test_read_within_tombstone_retention_yields_the_latest_values(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    random = Random(seed)
    monkeypatch.setattr(cleaning, "CHUNK_BYTES", random.choice((100, 400, 4_000)))
    monkeypatch.setattr(cleaning, "KEYS_MAX", random.choice((3, 8, 100)))
    monkeypatch.setattr(compaction, "PASSES_MAX", 4)
    async with trio.open_nursery() as nursery:
        world = World(nursery, settings(compact_lag_ms=random.choice((0, 0, 3_000))))
        newest: dict[bytes | None, bytes] = {}
        reader = Reader(world)
        for step in range(120):
            world.stamp_ms += random.choice((1, 500, 2_000, 6_000))
            if world.stamp_ms - reader.since_ms > TOMBSTONE_MS * 3 // 4:
                reader.read(world, 1 << 30)
                assert reader.known == newest
                reader = Reader(world)
            if random.random() < 0.5:
                keys = [f"{random.randrange(12)}" for _ in range(random.randrange(1, 6))]
                records = [(key, None if random.random() < 0.3 else b"%d" % step) for key in keys]
                world.publish(*records)
                for key, value in records:
                    newest.pop(key.encode(), None)
                    if value is not None:
                        newest[key.encode()] = value
            if random.random() < 0.5:
                await world.compact()
            if random.random() < 0.05:
                world.cleaner.set_term(step + 2)  # another leader
            reader.read(world, random.randrange(4))
        assert world.passes > 5
        kept = PartitionState(is_queue=False)
        kept.restore(world.state.snapshot())
        assert kept.snapshot() == world.state.snapshot()
        assert list(kept.live_entries()) == list(world.state.live_entries())
