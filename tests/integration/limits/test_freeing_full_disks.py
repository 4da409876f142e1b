"""Nodes on simulated disks of a fixed size start when those are full, and free space when messages are removed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from random import Random

import pytest
import trio

import plait
from node.node import NodeSettings
from plait.wire.errors import StorageFull
from replication.storage.settings import MEBIBYTE, StorageSettings
from tests.integration.clusters import until
from tests.integration.simulated_cluster import World
from tests.sampling import sampled
from tests.sim.disk import SimDisk
from tests.sim.run import run_sim
from tests.unit.replication.storage.world import append, batches, killed, opened, plain, replayed

KIBIBYTE = 1 << 10
WAL_BYTES = 512 * KIBIBYTE
SMALL = StorageSettings(
    wal_file_bytes=WAL_BYTES,
    segment_own_bytes=WAL_BYTES,  # so that partitions share their files
    low_space_bytes=6 * WAL_BYTES,
    critical_space_bytes=3 * WAL_BYTES,
    ballast_bytes=WAL_BYTES // 2,
    start_reserve_bytes=WAL_BYTES,
    scrub_bytes_per_s=0,
)
BODY = Random(1).randbytes(32 * KIBIBYTE)
MESSAGES = 192
"""They take 6 MiB."""


class SmallFiles(World):
    def _settings(self, node_id: int) -> NodeSettings:
        return replace(super()._settings(node_id), storage=SMALL)


def simulate(scenario: Callable[[World], Awaitable[None]]) -> None:
    async def run(random: Random) -> None:
        async with trio.open_nursery() as nursery:
            world = SmallFiles(random, nursery)
            await world.start()
            await scenario(world)
            nursery.cancel_scope.cancel()

    run_sim(1, run)


def leave_free(disk: SimDisk, free_bytes: int) -> None:
    disk.capacity_bytes += free_bytes - disk.free_bytes()


async def purge(client: plait.Client) -> None:
    await (await client.queue("jobs")).purge()


async def delete(client: plait.Client) -> None:
    await (await client.queue("jobs")).delete()


async def lower_retention(client: plait.Client) -> None:
    await client.change("jobs", retention_bytes=100 * KIBIBYTE)


@pytest.mark.verify
@pytest.mark.parametrize("remove", sampled([purge, delete, lower_retention], [purge]))
def test_follower_that_its_leader_has_filled_frees_space_and_catches_up(remove) -> None:
    async def scenario(world: World) -> None:
        small = world.disks[3]
        leave_free(small, 4 * MEBIBYTE)
        async with world.client(1) as client:
            jobs = await (client.topic if remove is lower_retention else client.queue)("jobs")
            for _ in range(MESSAGES):
                await jobs.publish(BODY)
                await trio.sleep(0.02)
            assert 0 < small.free_bytes() < SMALL.critical_space_bytes + WAL_BYTES
            await remove(client)
            await until(lambda: world.nodes[3].pressure.storage == "none")
            await trio.sleep(10)
            assert (await client.cluster_status())["under_replicated"] == 0

    simulate(scenario)


@pytest.mark.verify
@pytest.mark.parametrize("remove", sampled([purge, delete, lower_retention], [lower_retention]))
def test_files_shared_with_needed_messages_are_rewritten_without_a_free_byte(remove) -> None:
    async def scenario(world: World) -> None:
        async with world.client(1) as client:
            jobs = await (client.topic if remove is lower_retention else client.queue)("jobs")
            orders = await client.topic("orders")
            for _ in range(MESSAGES // 2):
                await jobs.publish(BODY)
                await orders.publish(BODY)
            await trio.sleep(2)
            for disk in world.disks.values():
                leave_free(disk, 0)
            await until(lambda: all(node.pressure.storage == "critical" for node in world.nodes.values()))
            await remove(client)
            await until(lambda: all(disk.free_bytes() > 2 * MEBIBYTE for disk in world.disks.values()))
            assert [message.value async for message in orders.read(to_end=True)] == [BODY] * (MESSAGES // 2)

    simulate(scenario)


@pytest.mark.verify
def test_follower_that_needs_a_snapshot_frees_space_and_catches_up() -> None:
    async def scenario(world: World) -> None:
        small = world.disks[3]
        async with world.client(1) as client:
            jobs = await client.queue("jobs")
            for _ in range(MESSAGES):
                await jobs.publish(BODY)
            await trio.sleep(2)
            leave_free(small, 0)
            await until(lambda: world.nodes[3].pressure.storage == "critical")
            for _ in range(MESSAGES):
                await jobs.publish(BODY)
            await trio.sleep(20)  # the leader gives up the log that it has kept for the follower
            await jobs.purge()
            await until(lambda: world.nodes[3].pressure.storage == "none")
            await trio.sleep(10)
            assert (await client.cluster_status())["under_replicated"] == 0

    simulate(scenario)


def test_store_installs_and_takes_snapshots_after_each_start_without_a_free_byte() -> None:
    async def scenario(_: Random) -> None:
        disk = SimDisk(Random(1))
        async with opened(disk, SMALL) as store:
            await append(store.create(1), batches(1, 10, 10_000))
            await append(store.create(2), batches(1, 1))
            await trio.sleep(2)
        disk = killed(disk)
        for name in [name for name in disk.names() if name == "ballast" or name.endswith(".tmp")]:
            disk.unlink(name)
        index = 1
        for _start in range(5):
            leave_free(disk, 0)
            async with opened(disk, SMALL) as store:
                log = store.log(2)
                assert log.last_index == index
                for _install in range(3):
                    await trio.sleep(2)
                    assert store.is_full
                    index += 10
                    await log.begin_install(index, 1, 0).commit(BODY[:5_000], live=None, last_offset=0)
                await trio.sleep(2)
                await store.log(1).snapshot_now()
                assert await replayed(store.log(1)) == plain(batches(1, 10, 10_000))
            disk = killed(disk)

    run_sim(1, scenario)


@pytest.mark.parametrize("free_bytes", [0, WAL_BYTES // 4])
def test_store_installs_a_snapshot_although_a_full_wal_file_must_be_flushed_first(free_bytes: int) -> None:
    settings = replace(SMALL, start_reserve_bytes=WAL_BYTES // 8)  # the default ratio

    async def scenario(_: Random) -> None:
        disk = SimDisk(Random(1))
        async with opened(disk, settings) as store:
            await append(store.create(1), batches(1, 48, 10_000))
            await append(store.create(2), batches(1, 1))
            await trio.sleep(2)
        disk = killed(disk)
        leave_free(disk, free_bytes)
        async with opened(disk, settings) as store:
            log = store.log(2)
            with trio.fail_after(10):
                while log.snapshot_index < 10:
                    await trio.sleep(0.5)  # the leader repeats its offer
                    with suppress(StorageFull):
                        await log.begin_install(10, 1, 0).commit(b"state", live=None, last_offset=0)
            assert await replayed(store.log(1)) == plain(batches(1, 48, 10_000))

    run_sim(1, scenario)


def test_store_starts_again_and_again_although_another_program_takes_every_free_byte() -> None:
    async def scenario(_: Random) -> None:
        disk = SimDisk(Random(1))
        async with opened(disk, SMALL) as store:
            await append(store.create(1), batches(1, 40, 10_000))
            await trio.sleep(2)
        disk = killed(disk)
        for name in [name for name in disk.names() if name == "ballast" or name.endswith(".tmp")]:
            disk.unlink(name)  # an earlier emergency has used these up
        for last in range(40, 50):
            leave_free(disk, 0)
            async with opened(disk, SMALL) as store:
                assert await replayed(store.log(1)) == plain([*batches(1, 40, 10_000), *batches(41, last)])
                await append(store.log(1), batches(last + 1, last + 1))
                await trio.sleep(2)
            disk = killed(disk)

    run_sim(1, scenario)
