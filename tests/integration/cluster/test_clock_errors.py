"""A wrong wall clock deletes nothing, and log time recovers after its correction. Time is simulated."""

from functools import wraps

import pytest
import trio

from node.broker.redis.keys import ChangeKeys, ExpireKeys
from node.clock import monitor
from node.coordinator.registry import coordinator_groups
from plait.wire.batch import encode_batch
from tests.integration.simulated_cluster import simulate
from tests.integration.simulated_node import Machine
from tests.sim.environment import EPOCH_MS
from tests.sim.run import run_sim

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
GRACE_S = 100


@pytest.fixture(autouse=True)
def short_grace(monkeypatch):
    monkeypatch.setattr(monitor, "GRACE_MS", GRACE_S * 1_000)


def on_one_machine(test):
    @wraps(test)
    def run():
        run_sim(0, lambda random: test(Machine(random)))

    del run.__wrapped__  # or pytest would look for a fixture
    return run


async def read(client, name):
    return [message.text async for message in (await client.topic(name, create=False)).read(to_end=True)]


async def drain(client, name, idle_s=2):
    texts = []
    async for message in (await client.queue(name, create=False)).consume(idle_timeout_s=idle_s):
        texts.append(message.text)
        await message.ack()
    return texts


async def store_aging_data(machine, client):
    await (await client.topic("events")).publish("event")
    await (await client.queue("jobs", max_age_ms=DAY_MS)).publish("job")
    await machine.set_string("session", 12 * HOUR_MS)


async def assert_aging_data_is_kept(machine, client):
    await trio.sleep(2 * GRACE_S)
    assert await read(client, "events") == ["event"]
    assert await drain(client, "jobs") == ["job"]
    assert await machine.strings("session") == ["session"]


@on_one_machine
async def test_clock_that_is_corrected_within_the_grace_period_deletes_nothing(machine):
    async with machine.running() as client:
        await store_aging_data(machine, client)
    for _ in range(2):  # the grace period outlasts a restart
        async with machine.running(10 * DAY_MS) as client:
            await machine.set_string("other", 1)
            await trio.sleep(GRACE_S / 4)
            assert machine.node.clock_monitor.grace_ms > 0
    async with machine.running() as client:
        await assert_aging_data_is_kept(machine, client)
        assert await machine.strings("other") == []


@on_one_machine
async def test_the_grace_period_keeps_ended_jobs_also_behind_newer_messages(machine):
    async with machine.running() as client:
        queue = await client.queue("tasks")
        job = await queue.publish("{}", headers={"plait.task": "work"})
        await queue.cancel(job)
        machine.set_error(10 * DAY_MS)
        await trio.sleep(GRACE_S / 4)
        await queue.publish("newer")
        await trio.sleep(GRACE_S / 4)
        machine.set_error(0)
        await trio.sleep(2 * GRACE_S)
        assert (await queue.job(job)).status == "cancelled"


@on_one_machine
async def test_step_while_running_and_its_correction_delete_nothing(machine):
    async with machine.running() as client:
        await store_aging_data(machine, client)
        machine.set_error(10 * DAY_MS)
        await trio.sleep(GRACE_S / 2)
        await machine.set_string("other", 1)
        machine.set_error(0)
        await assert_aging_data_is_kept(machine, client)


@on_one_machine
async def test_after_long_downtime_only_older_data_waits_for_the_grace_period(machine):
    async with machine.running() as client:
        await store_aging_data(machine, client)
    async with machine.running(10 * DAY_MS) as client:
        await (await client.topic("new", retention_ms=1_000)).publish("event")
        await trio.sleep(GRACE_S / 2)
        assert (await read(client, "events"), await read(client, "new")) == (["event"], [])
        assert await machine.strings("session") == []
        await trio.sleep(GRACE_S)
        assert (await read(client, "events"), await drain(client, "jobs")) == ([], [])
        assert machine.node.replicas.string_replica.state.index.get("session") is None


@on_one_machine
async def test_a_retry_after_a_jump_is_stored_once_and_its_producer_expires_later(machine):
    async def publish(producer_id, sequence=0):
        batch = encode_batch([b"x"], EPOCH_MS, producer_id=producer_id, producer_epoch=0, base_sequence=sequence)
        return (await machine.node.broker.publisher.publish("events", 0, batch, "test").wait()).duplicate

    async with machine.running() as client:
        await client.topic("events", retention_ms=100 * DAY_MS)
        assert not await publish(1)
    async with machine.running(10 * DAY_MS):
        assert not await publish(2)
        assert await publish(1)
        await trio.sleep(2 * GRACE_S)
        await publish(2, 1)
        assert not await publish(1)


@on_one_machine
async def test_a_leader_that_missed_a_jump_in_its_log_begins_a_grace_period(machine):
    async with machine.running() as client:
        await store_aging_data(machine, client)
        for partition in machine.node.replicas.all_partitions():
            partition.state.log_time_ms += 10 * DAY_MS  # as an earlier leader's entry would
        partition._context.clock_status.is_agreed = False
        await (await client.topic("events")).publish("later")
        assert machine.node.clock_monitor.grace_ms > 0
        assert await read(client, "events") == ["event", "later"]


@on_one_machine
async def test_durations_that_began_at_a_wrong_time_keep_their_length(machine):
    async with machine.running() as client:
        await (await client.queue("jobs", dedup_window_ms=30_000)).publish("next month", delay_s=30 * 86_400)
    async with machine.running(10 * DAY_MS) as client:
        jobs = await client.queue("jobs", create=False)
        await jobs.publish("retried")
        async for message in jobs.consume():
            await message.nack(delay_s=20)
            break
        await jobs.publish("delayed", delay_s=25, dedup_id="id")
        await jobs.publish("expired", delay_s=10, ttl_s=1)
        await (await client.topic("events", retention_ms=60_000)).publish("event")
        await machine.set_string("lock", 20_000)
    async with machine.running() as client:
        jobs = await client.queue("jobs", create=False)
        await jobs.publish("valid", expires_at=machine.after(hours=1))
        await jobs.publish("in an hour", deliver_at=machine.after(hours=1))
        assert await drain(client, "jobs") == ["valid"]
        assert (await read(client, "events"), await machine.strings("lock")) == (["event"], ["lock"])
        await trio.sleep(70)
        await jobs.publish("same id", dedup_id="id")
        assert await drain(client, "jobs") == ["retried", "delayed", "same id"]
        assert (await read(client, "events"), await machine.strings("lock")) == ([], [])
        assert not machine.node.replicas.string_replica.state.index.buckets
    async with machine.running(29 * DAY_MS) as client:
        assert await drain(client, "jobs") == ["in an hour"]


@on_one_machine
async def test_clock_that_was_behind_ages_nothing(machine):
    async with machine.running() as client:
        await (await client.topic("events")).publish("event")
        await (await client.queue("jobs")).publish("lasts a day", ttl_s=86_400)
        await (await client.queue("later")).publish("in a day", delay_s=86_400)
    for error_ms in -10 * DAY_MS, -EPOCH_MS:
        async with machine.running(error_ms):
            await trio.sleep(10)
    async with machine.running() as client:
        await trio.sleep(2 * GRACE_S)
        assert await read(client, "events") == ["event"]
        assert (await drain(client, "jobs"), await drain(client, "later")) == (["lasts a day"], [])


@on_one_machine
async def test_clock_that_was_behind_does_not_age_an_idle_partition(machine):
    async with machine.running(-3 * DAY_MS) as client:
        await (await client.topic("events", retention_ms=4 * DAY_MS)).publish("event")
    for error_ms in 0, -5 * DAY_MS, 0:
        async with machine.running(error_ms) as client:
            await trio.sleep(2 * GRACE_S)
            assert await read(client, "events") == ["event"]


@on_one_machine
async def test_undoing_one_of_two_jumps_keeps_the_grace_period(machine):
    async with machine.running() as client:
        await (await client.topic("events")).publish("event")
    async with machine.running(30 * DAY_MS) as client:
        for error_ms in 31 * DAY_MS, 30 * DAY_MS:
            machine.set_error(error_ms)
            await trio.sleep(10)
        assert await read(client, "events") == ["event"]


@on_one_machine
async def test_stream_with_a_ttl_survives_a_correction_by_a_restart(machine):
    async with machine.running() as client:
        await (await client.topic("events")).publish("event")
        topic_id = machine.node.metadata.catalogue.topic("events").topic_id
        change = ChangeKeys("expire", ["events"], b"", "after", 2 * HOUR_MS, [], topic_id=topic_id)
        assert (await machine.node.broker.keys.change(change).wait()).matched
    async with machine.running(DAY_MS) as client:
        await machine.node.broker.keys.submit(ExpireKeys(0))  # moves the catalogue's log time
    async with machine.running() as client:
        await trio.sleep(2 * GRACE_S)
        assert await read(client, "events") == ["event"]


@on_one_machine
async def test_running_consumer_and_stream_ids_continue_through_a_correction(machine):
    async with machine.running(10 * DAY_MS) as client:
        topic, jobs = await client.topic("events"), await client.queue("jobs")
        await topic.publish("before")
        partition = machine.node.replicas.partition_of(machine.node.metadata.catalogue.topic("events").groups[0])
        last_id = partition.state.stream.last_id
        async with jobs.consume() as consumer:
            machine.set_error(0)
            await trio.sleep(2)
            await topic.publish("after")
            await jobs.publish("valid", expires_at=machine.after(minutes=1))
            assert (await anext(consumer)).text == "valid"
        assert partition.state.stream.last_id > last_id
        assert abs(partition.state.log_time_ms - machine.right.wall_ms()) < 5_000


@on_one_machine
async def test_coordinator_and_catalogue_return_to_the_right_time(machine):
    def log_times():
        catalogue, replicas = machine.node.metadata.catalogue, machine.node.replicas
        coordinators = filter(None, map(replicas.coordinator, coordinator_groups(catalogue)))
        return [catalogue.log_time_ms, max(each.state.log_time_ms for each in coordinators)]

    async def commit(client):
        async with client.transaction("writer") as transaction:
            await transaction.publish(await client.topic("events"), "event")

    async with machine.running(10 * DAY_MS) as client:
        await commit(client)
        assert min(log_times()) > machine.right.wall_ms() + DAY_MS
    async with machine.running() as client:
        await commit(client)
        assert max(log_times()) <= machine.right.wall_ms()
        assert await read(client, "events") == ["event"] * 2


@pytest.mark.parametrize("error_ms", [10 * DAY_MS, -10 * DAY_MS])
def test_node_with_a_wrong_clock_leads_by_the_clusters_time(error_ms):
    async def scenario(world):
        async with world.client() as client:
            await (await client.topic("events")).publish("before")
            leader = world.leader("events")
            for node_id, node in world.nodes.items():
                if node_id != leader:  # one of these takes over, and the other has no right clock to agree with
                    node.clock.system.step_wall(error_ms * node_id)
            await trio.sleep(3)
            world.cut_off(leader)
            await trio.sleep(20)
            await (await client.topic("events")).publish("after")
            assert await read(client, "events") == ["before", "after"]
        for node_id, node in world.nodes.items():
            assert node.clock.wall_ms() == pytest.approx(world.nodes[leader].clock.wall_ms(), abs=1_000)
            assert node.clock_monitor.error_ms == pytest.approx(
                error_ms * node_id * (node_id != leader), abs=1_000
            )
            assert node.clock_monitor.grace_ms == 0

    simulate(0, scenario)
