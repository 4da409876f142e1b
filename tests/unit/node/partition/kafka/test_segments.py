"""Retention and compaction of Kafka topics, compared with a model of Kafka's log."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from cluster.model.kafka_configs import CREATED
from cluster.model.topic_settings import TopicSettings
from node.partition.kafka.segments import KafkaSegments
from node.partition.retention import compaction as log_cleaner
from node.state import time_index
from node.state.machine import PartitionState
from tests.partition_commands import Command
from tests.sampling import sampled
from tests.unit.node.partition.retention.compaction_helpers import World

HOUR_MS = 3_600_000


def kafka_topic(configs: dict[str, object], **settings: Any) -> TopicSettings:
    attributes = {f"kafka.{name}": str(value) for name, value in configs.items()}
    return TopicSettings(attributes={CREATED: "1", **attributes}, **settings)


def segments_of(state: PartitionState, settings: TopicSettings) -> KafkaSegments:
    rules = settings.rules.segments
    assert rules is not None
    return KafkaSegments(state, rules)


def append(state: PartitionState, size_bytes: int, log_time_ms: int, timestamp_ms: int) -> None:
    state.time_index.add(state.next_offset, 1, size_bytes, log_time_ms, timestamp_ms)
    state.next_offset += 1


@dataclass
class Segment:
    base: int
    first_ms: int
    largest_ms: int
    size_bytes: int = 0


@pytest.mark.parametrize("seed", sampled(range(30), range(8)))
def test_nothing_goes_earlier_than_in_kafka(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time_index, "POINTS_MAX", 96)
    monkeypatch.setattr(time_index, "INTERVALS", 8)
    random, state, log, now_ms = Random(seed), PartitionState(is_queue=False), list[Segment](), 10**9
    segment_ms, segment_bytes = random.choice((50, 1_000, 10**9)), random.choice((500, 5_000))
    age_ms, limit_bytes, skew_ms = random.choice((100, 3_000)), random.choice((1, 3_000)), random.choice((0, 500))
    by_age = kafka_topic({"segment.ms": segment_ms, "segment.bytes": segment_bytes}, retention_ms=age_ms)
    by_size = replace(by_age, retention_ms=None, retention_bytes=limit_bytes)
    for offset in range(300):
        size_bytes, timestamp_ms = random.randint(70, 400), now_ms + random.randint(-skew_ms, skew_ms)
        if (
            not log
            or log[-1].size_bytes + size_bytes > segment_bytes
            or timestamp_ms - log[-1].first_ms > segment_ms
        ):
            log.append(Segment(offset, timestamp_ms, timestamp_ms))
        log[-1].size_bytes += size_bytes
        log[-1].largest_ms = max(log[-1].largest_ms, timestamp_ms)
        append(state, size_bytes, now_ms, timestamp_ms)
        now_ms += random.choice((0, 1, 20, 400))

        segments = segments_of(state, by_age)
        fresh = next((each.base for each in log if now_ms - each.largest_ms < age_ms), offset + 1)
        needed = next(
            (each for at, each in enumerate(log) if sum(s.size_bytes for s in log[at + 1 :]) < limit_bytes)
        )
        assert segments.retention_point(by_age, now_ms) <= fresh
        assert segments.retention_point(by_size, now_ms) <= needed.base
        assert segments.cleanable_end(now_ms, 0) <= log[-1].base
        assert segments.cleanable_end(now_ms, age_ms) <= min(fresh, log[-1].base)
        for settings in (by_age, by_size):
            due_ms = segments.retention_due_ms(settings)
            assert (due_ms is not None and due_ms <= now_ms) == (segments.retention_point(settings, now_ms) > 0)
    assert segments.retention_point(by_size, now_ms) > 150
    assert segments.retention_point(by_age, now_ms + age_ms + skew_ms) == 300


def test_a_timestamp_far_ahead_delays_retention_by_the_allowed_time() -> None:
    state = PartitionState(is_queue=False)
    append(state, 100, 1_000, 10**15)
    for configs, due_ms in (({}, 1_500 + HOUR_MS), ({"message.timestamp.after.max.ms": 2**63 - 1}, 10**15 + 500)):
        settings = kafka_topic(configs, retention_ms=500)
        assert segments_of(state, settings).retention_due_ms(settings) == due_ms


def test_records_without_timestamps_close_segments_by_log_time() -> None:
    state = PartitionState(is_queue=False)
    for log_time_ms in (1_000, 1_050, 1_120):
        append(state, 100, log_time_ms, -1)
    assert segments_of(state, kafka_topic({"segment.ms": 100})).cleanable_end(2_000, 0) == 1


@pytest.mark.parametrize(
    ("attributes", "has_segments"),
    [
        (None, False),
        ({"owner": "billing"}, False),
        ({CREATED: False, "kafka.retention.ms": "5"}, False),
        ({CREATED: False, "kafka.segment.ms": "5"}, True),
        ({CREATED: "1", "kafka.segment.ms": "soon", "kafka.min.cleanable.dirty.ratio": "half"}, True),
        ({"kafka.cleanup.policy": "compact"}, True),  # as version 0.1 stored it
    ],
)
def test_which_topics_have_segments(attributes: Any, has_segments: bool) -> None:
    assert (TopicSettings(attributes=attributes).rules.segments is not None) == has_segments


async def later(world: World, delay_ms: int, *records: tuple[str, bytes | None]) -> list[int]:
    """Let time pass, publish, compact if due, and return the offsets that remain."""
    world.stamp_ms += delay_ms
    if records:
        world.publish(*records)
    await world.compact()
    return [record.offset for record in world.visible()]


async def test_the_maximum_lag_also_holds_on_an_idle_partition(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        world = World(nursery, kafka_topic({"max.compaction.lag.ms": 5_000}, cleanup="compact"))
        assert await later(world, 0, ("a", b"1"), ("a", b"2")) == [0, 1]
        assert await later(world, 3_000) == [0, 1]
        assert await later(world, 3_000) == [1]


async def test_the_active_segment_is_not_compacted(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        world = World(nursery, kafka_topic({"segment.ms": 5_000}, cleanup="compact"))
        assert await later(world, 0, ("a", b"1"), ("a", b"2")) == [0, 1]
        assert await later(world, 10 * HOUR_MS) == [0, 1], "only a write closes a segment"
        assert await later(world, 0, ("a", b"3"), ("a", b"4")) == [1, 2, 3]


@pytest.mark.parametrize(
    ("configs", "compacts"),
    [({}, False), ({"min.cleanable.dirty.ratio": "1.0E-4"}, True), ({"max.compaction.lag.ms": HOUR_MS}, True)],
)
async def test_a_pass_and_tombstones_wait_for_the_dirty_ratio_or_the_maximum_lag(
    autojump_clock: MockClock, configs: dict[str, object], compacts: bool
) -> None:
    async with trio.open_nursery() as nursery:
        world = World(nursery, kafka_topic({"segment.ms": 100} | configs, cleanup="compact", tombstone_ms=0))
        await later(world, 0, ("gone", None), *((f"key {number}", bytes(50)) for number in range(20)))
        assert await later(world, 2_000, ("key 0", b"new")) == list(range(22))
        remaining = await later(world, 10 * HOUR_MS, ("last", b""))
        assert remaining == list(range(2 if compacts else 0, 23))


async def test_markers_delay_the_end_of_a_segment(autojump_clock: MockClock) -> None:
    settings = kafka_topic({"segment.ms": 5_000}, retention_ms=1_000)
    async with trio.open_nursery() as nursery:
        world = World(nursery, settings)
        world.submit([Command.BEGIN_TRANSACTION, 7, 0, 10**9])
        world.publish(("a", b"1"), transaction=(7, 0))
        world.stamp_ms += 3_000
        world.submit([Command.END_TRANSACTION, 7, 0, True, 10**9])
        segments = segments_of(world.state, settings)
        assert segments.retention_due_ms(settings) == world.stamp_ms + 1_000
        assert [segments.retention_point(settings, world.stamp_ms + age_ms) for age_ms in (999, 1_000)] == [0, 1]
        append(world.state, 100, world.stamp_ms + 1, world.stamp_ms - 3_000)
        append(world.state, 100, world.stamp_ms + 2, world.stamp_ms + 2_500)
        assert segments.cleanable_end(world.stamp_ms, 0) == 1, "a marker may have begun the second segment"


async def test_aborted_records_stay_in_the_active_segment(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        world = World(nursery, kafka_topic({"segment.bytes": 2_000}, cleanup="compact"))
        world.publish(("a", b"1"), ("a", b"2"))
        world.submit([Command.BEGIN_TRANSACTION, 7, 0, 10**9])
        world.publish(("b", bytes(1_000)), transaction=(7, 0))
        world.submit([Command.END_TRANSACTION, 7, 0, False, 10**9])
        assert await later(world, 0, ("c", bytes(1_000))) == [1, 2, 3]


async def test_retention_bytes_counts_the_size_after_compaction(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_cleaner, "CHUNK_BYTES", 1_000)
    settings = kafka_topic({"segment.bytes": 2_000}, cleanup="compact,delete", retention_bytes=10_000)
    async with trio.open_nursery() as nursery:
        world = World(nursery, settings)
        await later(world, 0, ("rare", b"1"))
        for _ in range(40):
            await later(world, 2_000, ("frequent", bytes(1_000)))
            assert segments_of(world.state, settings).retention_point(settings, world.stamp_ms) == 0
        assert world.pairs()[0] == ("rare", b"1")
        for number in range(60):
            await later(world, 2_000, ("frequent", b""), (f"key {number}", bytes(1_000)))
        assert 10 <= sum(key.startswith("key") for key, _ in world.pairs()) <= 30
