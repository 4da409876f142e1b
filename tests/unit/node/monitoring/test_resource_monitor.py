"""The resource monitor: disk and memory pressure, event loop stalls and rate-limited logging."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from cluster.admission.limits import NodePressure
from cluster.catalogue.cluster_settings import ClusterSettings
from node.monitoring.resource_monitor import (
    REFUSALS_MS,
    SAMPLE_INTERVAL_MS,
    STALL_MS,
    ResourceMonitor,
    space_thresholds,
)
from node.raft_groups.leadership_log import LeadershipLog
from replication.runtime.environment import Environment, Memory
from replication.storage.store import StorageSettings, Store
from tests.unit.replication.runtime.actor_helpers import TrioClock


class Disk:
    pressure = "none"
    wanted = (0, 0)
    settings = StorageSettings()
    throttle = Mock()
    watchdog = SimpleNamespace(sample=Mock(), hung=False, backlogged=False, write_ms=None)

    def set_space_thresholds(self, low_bytes: int, critical_bytes: int) -> None:
        self.wanted = (low_bytes, critical_bytes)


class LateClock(TrioClock):
    late_s = 0.0

    async def sleep_until(self, deadline_ns: int) -> None:
        await super().sleep_until(deadline_ns + round(self.late_s * 1e9))


class World:
    def __init__(self) -> None:
        self.clock = LateClock()
        self.shared = ClusterSettings()
        self.used = self.freed = self.garbage = 0

    def release_memory(self, collect: bool) -> None:
        self.used -= self.freed + self.garbage * collect
        self.freed, self.garbage = 0, self.garbage * (not collect)

    def memory(self) -> Memory:
        return Memory(self.used, 1_000)


def watch(world: World, disk: Disk, pressure: NodePressure, shards: int = 1) -> ResourceMonitor:
    leaderships = LeadershipLog(alone=lambda: True)
    return ResourceMonitor(
        cast(Environment, world),
        cast(Store, disk),
        pressure,
        leaderships,
        lambda: world.shared,
        shares_space=True,
        shards=shards,
    )


@pytest.mark.parametrize(("shards", "percent", "low_mib"), [(1, 10, 256), (2, 20, 256), (4, 40, 384)])
async def test_shards_divide_the_memory_and_share_the_disk(autojump_clock, shards, percent, low_mib) -> None:
    world, disk, pressure = World(), Disk(), NodePressure()
    world.used = 60
    with trio.move_on_after(1):
        await watch(world, disk, pressure, shards).run()
    assert (pressure.memory_percent, disk.wanted[0]) == (percent, low_mib << 20)


async def test_memory_of_requests_and_garbage_does_not_block_for_ever(autojump_clock: MockClock) -> None:
    world, pressure = World(), NodePressure()
    world.used, world.freed, world.garbage = 2_000, 300, 1_000
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch(world, Disk(), pressure).run)
        await trio.sleep(1)
        assert pressure.memory_percent == 116
        pressure.input.held_bytes = 100
        await trio.sleep(1)
        assert pressure.memory_percent == 99
        nursery.cancel_scope.cancel()


async def test_disk_and_memory_pressure_reach_admission(autojump_clock: MockClock) -> None:
    world, disk, pressure = World(), Disk(), NodePressure()
    world.used = 300
    with capture_logs() as lines:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch(world, disk, pressure).run)
            await trio.sleep(1)
            assert (pressure.storage, pressure.memory_percent) == ("none", 50)
            disk.pressure = "low"
            await trio.sleep(1)
            assert pressure.storage == "low"
            disk.pressure = "none"
            await trio.sleep(1)
            nursery.cancel_scope.cancel()
    assert [line["event"] for line in lines] == [
        "disk space is short, this node takes no more publishes",
        "there is disk space again",
    ]


async def test_event_loop_stall_is_detected(autojump_clock: MockClock) -> None:
    world = World()
    monitor = watch(world, Disk(), NodePressure())
    with capture_logs() as lines:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(monitor.run)
            await trio.sleep(1)
            assert monitor.lag_ms < SAMPLE_INTERVAL_MS
            world.clock.late_s = 2 * STALL_MS / 1_000
            await trio.sleep(1.15)
            world.clock.late_s = 0.0
            await trio.sleep(1)
            nursery.cancel_scope.cancel()
    assert monitor.stalls == 1
    assert monitor.lag_ms >= STALL_MS
    assert [line["event"] for line in lines] == ["loop stalled"]


async def test_refusals_are_logged_in_aggregate(autojump_clock: MockClock) -> None:
    pressure = NodePressure()
    with capture_logs() as lines:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch(World(), Disk(), pressure).run)
            await trio.sleep(REFUSALS_MS / 1_000)
            for _ in range(1_000):
                pressure.refused["backlog"] = pressure.refused.get("backlog", 0) + 1
                await trio.sleep(REFUSALS_MS / 1_000 / 500)
            await trio.sleep(2 * REFUSALS_MS / 1_000)
            nursery.cancel_scope.cancel()
    told: list[Any] = [line["backlog"] for line in lines if line["event"] == "publishes refused"]
    assert sum(told) == 1_000
    assert len(told) <= 4


async def test_thresholds_follow_cluster_settings(autojump_clock: MockClock) -> None:
    world, disk, pressure = World(), Disk(), NodePressure()
    world.used = 300
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch(world, disk, pressure).run)
        await trio.sleep(1)
        assert (pressure.memory_percent, disk.wanted) == (50, space_thresholds(ClusterSettings().min_free_bytes))
        world.shared = ClusterSettings(memory_percent=30, min_free_bytes=1_000)
        await trio.sleep(1)
        assert (pressure.memory_percent, disk.wanted) == (100, (1_000, 370))
        nursery.cancel_scope.cancel()
