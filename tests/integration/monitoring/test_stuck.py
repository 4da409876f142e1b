"""Each reason for a stuck queue, as `describe` and the overview report it."""

import json

import pytest
import trio

import plait
from node.partition.delivery_report import report_redis_groups
from node.partition.redis.stream_group_reads import GroupRead
from node.records.entries import KIND_COMMANDS
from node.records.redis.stream_ids import Trim
from node.rpc.redis.streams import TrimStreamRpc
from plait.broker_process import environment
from replication.machine.interface import Proposal
from tests.integration.cli.command_line import run_cli
from tests.integration.clusters import WAIT_S, running_cluster, until
from tests.integration.disk_pressure import FAST_SPACE_CHECKS, LOW, PLENTY, Machines
from tests.integration.monitoring.stuck_helpers import codes, reports
from tests.integration.nodes import batch_of, running_node
from tests.integration.virtual_time import in_virtual_time

STALLED_S = 60


@pytest.mark.parametrize(("partitions", "leases"), [(1, "durable"), (3, "soft")])
@in_virtual_time
async def test_no_consumers_paused_and_prefetch_full(plait_broker, partitions, leases):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=partitions, leases=leases, lease_ms=3_600_000)
        await reports(queue)
        for number in range(12):
            await queue.publish(b"job", partition=number % partitions)
        await reports(queue, "no_consumers")
        await queue.pause()
        await reports(queue, "paused", "no_consumers")
        await queue.resume()
        async with queue.consume(prefetch=1) as consumer:
            held = await anext(consumer)
            await trio.sleep(STALLED_S)
            await reports(queue, "prefetch_full")
            await held.ack()
            for _ in range(11):
                await (await anext(consumer)).ack()
            await reports(queue)
        with pytest.raises(plait.NotFound):
            await client.diagnose("missing")


@in_virtual_time
async def test_pull_consumers_count_until_they_stop_polling(plait_broker):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=3)
        for number in range(9):
            await queue.publish(b"job", partition=number % 3)
        await (await queue.receive(max_messages=1))[0].ack()
        await trio.sleep(20)
        assert (await queue.describe()).stuck == await client.diagnose("jobs") == []
        await reports(queue, "no_consumers")


@in_virtual_time
async def test_blocked_message_group(plait_broker):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", lease_ms=3_600_000)
        for _ in range(2):
            await queue.publish(b"job", group="a")
        async with queue.consume(prefetch=10) as consumer:
            head = await anext(consumer)
            await trio.sleep(STALLED_S)
            await reports(queue, "blocked_group")
            await head.ack()
            await anext(consumer)
            await trio.sleep(5)
            await reports(queue)


@in_virtual_time
async def test_delayed_rate_limited_and_blocked_dead_letters(plait_broker):
    async with plait_broker.connect() as client:
        later = await client.queue("later")
        await later.publish(b"job", delay_s=3_600)
        await reports(later, "delayed")

        slow = await client.queue("slow", max_deliver_records_per_s=1, lease_ms=3_600_000)
        await slow.publish_many([b"job"] * 200)
        async with slow.consume(prefetch=200) as consumer:
            await anext(consumer)
            await reports(slow, "rate_limited")

        failing = await client.queue("failing", dead_letter="dead")
        await failing.publish(b"job")
        await (await failing.receive())[0].reject()
        await reports(failing, "dead_letters_blocked")
        assert "dead" in (await failing.describe()).stuck[0]["message"].partition("Cause:")[2]
        await client.queue("dead")
        await reports(failing)


@pytest.mark.parametrize(("partitions", "leases"), [(1, "durable"), (3, "soft")])
@in_virtual_time
async def test_slow_consumer_is_not_stuck(plait_broker, partitions, leases):
    async with plait_broker.connect() as client:
        queue = await client.queue("jobs", partitions=partitions, leases=leases, lease_ms=3_600_000)
        await queue.publish_many([b"job"] * 20)
        async with queue.consume(prefetch=6) as consumer:
            for _ in range(4):
                message = await anext(consumer)
                await trio.sleep(25)
                assert (await queue.describe()).stuck == await client.diagnose("jobs") == []
                await message.ack()


@in_virtual_time
async def test_unacknowledged_redelivering_and_open_transaction(plait_broker):
    async with plait_broker.connect() as client:
        held, looping = await client.queue("held", lease_ms=3_600_000), await client.queue("looping")
        for queue in (held, looping):
            await queue.publish(b"job")
        async with held.consume(prefetch=10) as holder, looping.consume() as failing:
            await anext(holder)
            for _ in range(7):
                message = await anext(failing)
                await trio.sleep(10)
                await message.nack()
            await reports(looping, "redelivering")
            await (await anext(failing)).ack()
            await reports(held)
            await trio.sleep(240)
            await reports(held, "unacknowledged")
        async with client.transaction("open") as transaction:
            for _ in range(4):  # only full batches are sent before the commit
                await transaction.publish(looping, bytes(600_000))
            await reports(looping, "open_transaction")


@in_virtual_time
async def test_filtered_subscription_without_consumers_and_with_blocked_dead_letters(plait_broker):
    async with plait_broker.connect() as client:
        topic = await client.topic("events")
        await topic.create_subscription("mail", filter=plait.Filter(headers={"a": "b"}), dead_letter="dead")
        await topic.publish(b"other")
        await topic.publish(b"match", headers={"a": "b"})
        assert codes((await topic.subscriptions())[0]["stuck"]) == ["no_consumers"]
        assert [each.value for each in await topic.shared_subscription("mail").peek()] == [b"match"]
        async with topic.subscribe("mail", shared=True) as consumer:
            await (await anext(consumer)).reject()
            await trio.sleep(5)
            assert codes((await topic.subscriptions())[0]["stuck"]) == ["dead_letters_blocked"]


async def test_damaged_partition_has_no_leader(tmp_path):
    async with running_node(tmp_path) as node:
        await node.broker.admin.create("queue", "jobs", {}).wait()
        await node.broker.publisher.publish("jobs", 0, batch_of(b"job"), "c").wait()
        group = node.replicas.group(node.metadata.catalogue.topic("jobs").groups[0])
        group.propose([Proposal(KIND_COMMANDS + 100, 1, 0, b"from a newer version")], group.term)
        await until(lambda: group.failure)
        stuck = (await node.broker.admin.describe("jobs").wait()).stuck
        assert [each.code for each in stuck] == ["no_leader"]
        assert await node.broker.overview.diagnose("jobs").wait() == stuck


async def test_redis_group_with_a_silent_consumer_and_trimmed_entries(tmp_path):
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("topic", "events", {"partitions": 1}).wait()
        await broker.publisher.publish("events", 0, batch_of(b"1", b"2", b"3"), "c").wait()
        group = broker.stream_groups.open(lambda _: "events", b"g")
        await group.create(0, None)
        await group.read(GroupRead(b"c", 2))
        partition = node.replicas.partition_of(node.metadata.catalogue.topic("events").groups[0])

        async def report(after_s):
            return (await report_redis_groups(partition, partition.group_reads.now_ms() + after_s * 1_000))[b"g"]

        assert [(await report(after_s)).stuck for after_s in (0, 31)] == [[], ["idle_consumers"]]
        (described,) = await broker.admin.subscriptions("events").wait()
        assert described.lag_records == (await broker.overview.get().wait()).destinations[0].backlog == 3
        await group.read(GroupRead(b"c", 1))
        assert [(await report(after_s)).stuck for after_s in (31, 301)] == [[], ["unacknowledged"]]
        assert (await report(100)).oldest_age_ms >= 100_000
        await TrimStreamRpc(Trim(0)).run(partition)
        assert (await report(100)).oldest_age_ms is None


async def cli(address, *arguments):
    def run():
        return run_cli(
            [*arguments, "--server", address], stdin=b"", env=environment({}), cwd=None, timeout_s=WAIT_S
        )

    done = await trio.to_thread.run_sync(run)
    return done.returncode, (done.stdout + done.stderr).decode()


@pytest.mark.verify
async def test_cluster_reports_no_consumers_disk_full_and_no_quorum(tmp_path):
    machines = Machines()
    async with running_cluster(tmp_path, FAST_SPACE_CHECKS, adjust=machines.adjust) as cluster:
        address = cluster.addresses.split(",")[0]
        async with plait.connect(address) as client:
            queue, topic = await client.queue("jobs", partitions=3), await client.topic("events")
            await topic.create_subscription("mail")
            await topic.publish(b"event")
            await queue.publish(b"job")
            await reports(queue, "no_consumers")
            assert "queue jobs is stuck. No consumers" in (await cli(address, "queue", "describe", "jobs"))[1]
            _, output = await cli(address, "subscription", "describe", "events", "mail", "--json")
            assert codes(json.loads(output)[0]["stuck"]) == ["no_consumers"]

            machines[2].free_bytes = machines[3].free_bytes = LOW
            await reports(queue, "disk_full", "no_consumers")
            await reports(topic, "disk_full")
            machines[2].free_bytes = machines[3].free_bytes = PLENTY

            await cluster.kill(2)
            await cluster.kill(3)
            code, output = await cli(address, "queue", "describe", "jobs")
            assert code != 0
            assert "jobs is stuck. No quorum" in output
            assert "plait recover" in output
            found = await cluster.node(1).broker.overview.get().wait()
            assert found.missing_nodes == [2, 3]
            assert [each.unavailable_partitions for each in found.destinations] == [1, 3]
            assert not found.destinations[0].subscriptions[0].complete
