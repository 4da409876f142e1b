"""Background work delays writes only briefly, and still gets done. All times are simulated."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest
import trio

from replication.machine.interface import Entry
from replication.storage.step_size import BOOST_MAX, next_boost
from replication.storage.throttle import COMPACTION_LOAD_PERCENT, Job, Throttle
from tests.sim.environment import SimClock
from tests.unit.replication.storage.capped_disk import Device, p99
from tests.unit.replication.storage.world import (
    TINY,
    Source,
    append,
    batch,
    batches,
    new_disk,
    opened,
    plain,
)

MB = 1_000_000
SETTINGS = replace(TINY, wal_file_bytes=4 * MB, segment_own_bytes=MB)


def budget(shards=1):
    throttle = Throttle(SimClock(), shards=shards)
    throttle.delay_ms = lambda: 10
    return throttle


async def compete(device, jobs, client_bytes=4_096, *, reads=False):
    """Run jobs beside a client for 3 s. Return the p99 of the client's writes, and the rate of each job."""
    done_bytes, waits_s = dict.fromkeys(jobs, 0), []

    async def read(size_bytes):
        await device.transfer(size_bytes)
        return [Entry(1, 1, 1, 1, 1, bytes(size_bytes))]

    async def work(job):
        while True:
            size_bytes = job.read_bytes if reads else job.write_bytes
            if reads:
                await job.read(read, size_bytes)
            else:
                await job.write(partial(device.transfer, size_bytes), size_bytes)
            done_bytes[job] += size_bytes

    with trio.move_on_after(3):
        async with trio.open_nursery() as nursery:
            for job in jobs:
                nursery.start_soon(work, job)
            while True:
                began_s = trio.current_time()
                await device.transfer(client_bytes)
                waits_s.append(trio.current_time() - began_s)
    return p99(waits_s), [each / 3 for each in done_bytes.values()]


@pytest.mark.parametrize("busy_shards", [1, 8])
@pytest.mark.parametrize("reads", [False, True])
async def test_shards_share_one_budget_and_use_that_of_idle_ones(busy_shards, reads, autojump_clock):
    wait_s, rates = await compete(Device(50 * MB), [Job(budget(8)) for _ in range(busy_shards)], reads=reads)
    assert wait_s < 0.025
    assert sum(rates) > 25 * MB


async def test_jobs_take_equal_turns_and_add_no_delay(autojump_clock):
    throttle = budget()
    wait_s, rates = await compete(Device(50 * MB), [Job(throttle) for _ in range(8)])
    assert wait_s < 0.03
    assert min(rates) > max(rates) / 2


async def test_work_yields_to_clients_that_saturate_the_disk_but_continues(autojump_clock):
    _, (rate,) = await compete(Device(20 * MB), [Job(budget())], 2 * MB)
    assert MB / 2 < rate < 4 * MB


async def test_compaction_keeps_up_with_the_load(autojump_clock):
    throttle = budget()
    throttle.wal_bytes = lambda: round(trio.current_time() * 9 * MB)
    _, (rate,) = await compete(Device(20 * MB), [Job(throttle, COMPACTION_LOAD_PERCENT)], MB)
    assert rate > 8 * MB


def test_steps_grow_until_a_follower_gains():
    assert next_boost(1, copied=100, appended=100) == 2
    assert next_boost(BOOST_MAX, copied=0, appended=0) == BOOST_MAX
    assert next_boost(4, copied=200, appended=100) == 4
    assert next_boost(4, copied=400, appended=100) == 2


@pytest.mark.parametrize("delay_ms", [10, None])
@pytest.mark.parametrize("work", ["flush", "snapshot"])
async def test_copy_stalls_the_wal_only_without_a_budget(work, delay_ms, autojump_clock):
    disk, waits_s = new_disk(), []
    entries = [Entry(index, 1, 1, index, 1, bytes([index]) * 100_000) for index in range(1, 31)]
    Device(20 * MB, disk)

    async def publish(log):
        while True:
            began_s = trio.current_time()
            await append(log, [batch(log.last_index + 1)])
            waits_s.append(trio.current_time() - began_s)

    async with opened(disk, SETTINGS) as store, trio.open_nursery() as nursery:
        store.throttle.delay_ms = lambda: delay_ms
        log = store.create(1)
        if work == "flush":
            await append(log, entries)
        nursery.start_soon(publish, store.create(2))
        if work == "flush":
            await log.snapshot_now()
        else:
            install = log.begin_install(30, 1, 0)
            await install.add(entries)
            await install.commit(b"state", None, 30)
        assert plain(await log.read_from_offset(1, 4 * MB)) == plain(entries)
        nursery.cancel_scope.cancel()
    assert (max(waits_s) > 0.06) == (delay_ms is None)


async def test_nothing_delays_compaction_on_a_nearly_full_disk(autojump_clock):
    settings = replace(SETTINGS, compact_bytes_per_s=1_000, low_space_bytes=1 << 50)
    async with opened(new_disk(), settings) as store:
        store.throttle.delay_ms = lambda: 10
        log, source = store.create(1), Source()
        source.index, source.live = 100, [(10, 1_009)]
        log.attach(source)
        await append(log, batches(1, 100, 8_000))
        await log.snapshot_now()
        log.retain([(10, 209)])
        async with store.throttle.writes.turn(10 * MB):
            with trio.fail_after(0.1):
                await store.clean()
        assert store.statistics().segment_files_rewritten == 1


async def test_shards_divide_the_scrub_rate(autojump_clock):
    async with opened(new_disk(), replace(TINY, scrub_bytes_per_s=10_000, shards=4)) as store:
        await append(store.create(1), batches(1, 10, 1_000))
        await store.log(1).snapshot_now()
        began_s = trio.current_time()
        await store.scrub(1)
        assert round(trio.current_time() - began_s) == 4
