"""A queue's other partitions keep serving while some have no leader. All times are simulated."""

from datetime import UTC, datetime

import pytest
import trio

import plait
from node.routing.consumer_proxy import REATTACH_MS, ConsumerProxy
from node.routing.failover import through_failover
from node.state.time_index import POINTS_MAX
from plait.cli.commands.consume import ConsumerFlags, Printer, _from_queue
from plait.worker.sources import QueueSource, SubscriptionSource
from tests.integration.simulated_cluster import CLIENT, HOSTS, simulate
from tests.sampling import sampled, sampled_grid

pytestmark = pytest.mark.slow

PARTITIONS = 9


async def spread_queue(world, client):
    """Create a queue. Return the node of partition 0, and the partitions of the other nodes."""
    await client.queue("jobs", partitions=PARTITIONS, replicas=1)
    await trio.sleep(3)
    lost = world.leader("jobs")
    groups = world.nodes[lost].metadata.catalogue.topic("jobs").groups
    healthy = [number for number, group in enumerate(groups) if group not in world.nodes[lost].groups.opened]
    assert 0 < len(healthy) < PARTITIONS - 1
    return lost, healthy


def with_lost_node(scenario):
    async def run(world):
        async with world.client() as client:
            lost, healthy = await spread_queue(world, client)
            await (await client.queue("jobs")).publish(b"stranded", partition=0)
        async with world.client(lost % 3 + 1) as client:
            await scenario(world, await client.queue("jobs"), lost, healthy)

    simulate(0, run)


async def passes_through(queue, consumer, partitions):
    for partition in partitions:
        await queue.publish(b"job", partition=partition)
        with trio.fail_after(0.5):
            message = await anext(consumer)
        assert message.partition == partition
        await message.ack()


@pytest.mark.verify
def test_a_consumer_keeps_the_healthy_partitions_and_regains_the_others():
    async def scenario(world, queue, lost, healthy):
        async with queue.consume() as consumer:
            await (await anext(consumer)).ack()
            await queue.publish(b"held", partition=healthy[0])
            held = await anext(consumer)
            world.cut_off(lost)
            await trio.sleep(3 * REATTACH_MS / 1_000)
            await held.ack()
            await passes_through(queue, consumer, healthy)
            world.internet.heal()
            await trio.sleep(10)
            await passes_through(queue, consumer, range(PARTITIONS))

    with_lost_node(scenario)


@pytest.mark.verify
def test_a_new_consumer_starts_with_the_healthy_partitions():
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        await trio.sleep(5)
        async with queue.consume() as consumer:
            await trio.sleep(1.5)
            await passes_through(queue, consumer, healthy)
            await trio.sleep(2 * REATTACH_MS / 1_000)
            world.internet.heal()
            with trio.fail_after(10):
                assert (await anext(consumer)).value == b"stranded"

    with_lost_node(scenario)


@pytest.mark.verify
def test_an_exclusive_consumer_needs_every_partition():
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        await queue.publish(b"job", partition=healthy[0])
        with trio.move_on_after(15) as limit:
            await anext(queue.consume(exclusive=True))
        assert limit.cancelled_caught

    with_lost_node(scenario)


@pytest.mark.verify
def test_a_consumer_stays_exclusive_without_the_first_partition():
    async def scenario(world, queue, lost, healthy):
        async with queue.consume(exclusive=True) as consumer:
            await (await anext(consumer)).ack()
            world.cut_off(lost)
            with trio.fail_after(20), pytest.raises(plait.InUse):
                await anext(queue.consume())
            with pytest.raises(plait.InUse):
                await queue.receive()
            await passes_through(queue, consumer, healthy)

    with_lost_node(scenario)


@pytest.mark.verify
def test_every_partition_forgets_an_exclusive_consumer_whose_node_is_lost():
    async def scenario(world):
        async with world.client(1) as first, world.client(2) as second:
            queue = await second.queue("jobs", partitions=6)
            exclusive = (await first.queue("jobs")).consume(exclusive=True)
            await trio.sleep(5)
            await passes_through(queue, exclusive, range(6))
            world.cut_off(1)
            await trio.sleep(70)
            await passes_through(queue, queue.consume(), range(6))

    simulate(0, scenario)


@pytest.mark.verify
@pytest.mark.parametrize("holds", sampled([False, True], quick=[True]))
def test_an_exclusive_consumer_reattaches_after_its_node_is_lost(holds):
    async def scenario(world):
        async with world.client(1, 2) as first, world.client(2) as second:
            queue = await second.queue("jobs", partitions=3)
            exclusive = (await first.queue("jobs")).consume(exclusive=True)
            await trio.sleep(5)
            await passes_through(queue, exclusive, range(3))
            if holds:
                await queue.publish(b"held", partition=0)
                await anext(exclusive)
            world.cut_off(1)
            world.internet.cut(HOSTS[1], CLIENT)
            await trio.sleep(5)
            await queue.publish(b"later", partition=1)
            with trio.fail_after(100):
                values = {(await anext(exclusive)).value for _ in range(1 + holds)}
            assert values == ({b"held", b"later"} if holds else {b"later"})

    simulate(0, scenario)


def test_receive_leaves_out_unavailable_partitions():
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        await trio.sleep(5)
        for partition in healthy:
            await queue.publish(b"job", partition=partition)
            with trio.fail_after(0.5):
                (message,) = await queue.receive(wait_s=0)
            await message.ack()
        assert await queue.receive(wait_s=8) == []
        with trio.fail_after(0.5):
            assert await queue.receive(wait_s=0) == []

        async def publish_late():
            await trio.sleep(12)
            await queue.publish(b"late", partition=healthy[0])

        async with trio.open_nursery() as nursery:
            nursery.start_soon(publish_late)
            with trio.fail_after(12.5):
                assert [each.value for each in await queue.receive(wait_s=20)] == [b"late"]

    with_lost_node(scenario)


@pytest.mark.verify
def test_keyless_publishes_avoid_unavailable_partitions_until_they_return():
    async def scenario(world, queue, lost, healthy):
        async def used():
            with trio.fail_after(2):
                return {(await queue.publish(b"job")).partition for _ in range(2 * PARTITIONS)}

        world.cut_off(lost)
        await trio.sleep(5)
        with pytest.raises(plait.PlaitError, match="no leader"):
            await queue.publish(b"to partition 0")
        for _ in range(3):
            assert await used() == set(healthy)
            await trio.sleep(20)
        world.internet.heal()
        await trio.sleep(10)
        assert await used() == set(range(PARTITIONS))

    with_lost_node(scenario)


def test_a_client_that_starts_in_the_outage_publishes_and_receives():
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        await trio.sleep(5)
        for settings in ({}, {"create": False}, {"partitions": PARTITIONS, "replicas": 1}):
            with trio.fail_after(2):
                async with world.client(lost % 3 + 1) as client:
                    opened = await client.queue("jobs", **settings)
                    await opened.publish(b"job")
                    (message,) = await opened.receive()
                    await message.ack()
                    assert await opened.receive(wait_s=1) == []

    with_lost_node(scenario)


def with_lost_topic_partition(scenario, lost_partition):
    """Each of three partitions has one old message. The scenario starts as one of them loses its node."""

    async def run(world):
        async with world.client() as client:
            topic = await client.topic("events", partitions=3, replicas=1)
            for partition in range(3):
                await topic.publish(b"old", partition=partition)
        await trio.sleep(3)
        group = world.nodes[1].metadata.catalogue.topic("events").groups[lost_partition]
        (lost,) = (number for number, node in world.nodes.items() if group in node.groups.opened)
        async with world.client(lost % 3 + 1) as client, world.client(lost) as isolated:
            topic, beyond = await client.topic("events"), await isolated.topic("events")
            await beyond.publish(b"old", partition=lost_partition)
            await trio.sleep(1)
            world.cut_off(lost)
            with trio.fail_after(120):
                await scenario(world, topic, beyond)

    simulate(0, run)


async def take(reader, count):
    messages = [await anext(reader) for _ in range(count)]
    return sorted((each.partition, each.value) for each in messages)


OPENERS = {
    "reader": lambda topic, start: topic.read(from_=start),
    "subscription": lambda topic, start: topic.subscribe("s", from_=start),
    "group": lambda topic, start: topic.subscribe("s", group=True, from_=start),
    "shared": lambda topic, start: topic.subscribe("s", shared=True, from_=start),
}


@pytest.mark.verify
@sampled_grid(kind=["reader", "subscription", "shared", "group"], start=[1, "beginning", "end"], lost=[0, 2])
def test_a_topic_consumer_starts_in_the_outage_and_misses_nothing(kind, start, lost):
    healthy = [number for number in range(3) if number != lost]
    old = {"beginning": (1, 2), "end": (0, 0), 1: (0, 1)}[start]

    async def scenario(world, topic, beyond):
        await trio.sleep(5)
        began = trio.current_time()
        async with OPENERS[kind](topic, start) as reader:
            await trio.sleep(1)
            for partition in healthy:
                await topic.publish(b"new", partition=partition)
            expected = [(number, value) for number in healthy for value in [b"new", *[b"old"] * old[0]]]
            assert await take(reader, len(expected)) == expected
            assert trio.current_time() - began < 5
            await beyond.publish(b"new", partition=lost, timestamp_ms=0)  # its node has not heard of the consumer
            await trio.sleep(40)
            world.internet.heal()
            assert await take(reader, 1 + old[1]) == [(lost, b"new"), *[(lost, b"old")] * old[1]]
            with trio.move_on_after(5) as idle:
                await anext(reader)
            assert idle.cancelled_caught

    with_lost_topic_partition(scenario, lost)


@pytest.mark.verify
def test_a_late_shared_subscription_starts_exactly_despite_a_sparse_index():
    async def scenario(world, topic, beyond):
        for _ in range(POINTS_MAX - 10):
            await beyond.publish(b"old", partition=0)
        await trio.sleep(5)
        async with topic.subscribe("s", shared=True, from_="end") as consumer:
            for _ in range(20):
                await beyond.publish(b"new", partition=0, timestamp_ms=0)
            world.internet.heal()
            assert await take(consumer, 20) == [(0, b"new")] * 20

    with_lost_topic_partition(scenario, 0)


@pytest.mark.verify
@pytest.mark.parametrize("kind", ["subscription", "group"])
def test_a_late_partition_commits_its_start_before_it_has_messages(kind):
    async def scenario(world, topic, beyond):
        async with OPENERS[kind](topic, "end") as reader:  # before the broker knows that the node is down
            await trio.sleep(8)
            await topic.publish(b"new", partition=1)
            assert await take(reader, 1) == [(1, b"new")]
            world.internet.heal()
            with trio.move_on_after(10):
                await anext(reader)
        await topic.publish(b"while closed", partition=0)
        async with OPENERS[kind](topic, "end") as reader:
            assert await take(reader, 1) == [(0, b"while closed")]

    with_lost_topic_partition(scenario, 0)


@pytest.mark.verify
@sampled_grid(
    kind=["subscription", "group"],
    case=[("end", "end", 0), ("end", 0, 0), ("beginning", "end", 2), (1, 1, 1), (1, "end", 1)],
    lost=[2, 0],
)
def test_a_subscription_that_closes_in_the_outage_keeps_its_start(kind, case, lost):
    start, again, old = case

    async def scenario(world, topic, beyond):
        await trio.sleep(5)
        async with OPENERS[kind](topic, start) as reader:
            with trio.move_on_after(3):
                async for _ in reader:
                    pass
        world.internet.heal()
        await trio.sleep(10)
        await topic.publish(b"while closed", partition=lost, timestamp_ms=0)
        (listed,) = await topic.subscriptions()
        assert listed["subscription"] == "s"
        async with OPENERS[kind](topic, again) as reader:
            assert await take(reader, old + 1) == [*[(lost, b"old")] * old, (lost, b"while closed")]
            with trio.move_on_after(5) as idle:
                await anext(reader)
            assert idle.cancelled_caught

    with_lost_topic_partition(scenario, lost)


FUTURE = datetime(2100, 1, 1, tzinfo=UTC)


@sampled_grid(
    kind=["group", "subscription"], case=[("beginning", 0), (1, 1), ("end", 2), (FUTURE, 3), (1 << 62, 4)]
)
def test_a_closed_subscription_gets_its_offset_when_the_partition_returns(kind, case):
    start, offset = case

    async def scenario(world, topic, beyond):
        await trio.sleep(5)
        async with OPENERS[kind](topic, start):
            await trio.sleep(3)
        await beyond.publish(b"new", partition=2)
        await beyond.publish(b"future", partition=2, timestamp_ms=int(FUTURE.timestamp() * 1_000))
        world.internet.heal()
        await trio.sleep(10)
        broker, healthy = world.nodes[1].broker, min(offset, 1)
        assert await broker.offsets.committed("s", "events").wait() == [(0, healthy), (1, healthy), (2, offset)]

    with_lost_topic_partition(scenario, 2)


@sampled_grid(kind=["group", "subscription"], again=["beginning", "end", 0])
def test_a_start_at_a_time_outranks_the_next_readers_position_in_the_outage(kind, again):
    async def scenario(world, topic, beyond):
        await trio.sleep(5)
        async with OPENERS[kind](topic, FUTURE):
            await trio.sleep(3)
        await beyond.publish(b"future", partition=2, timestamp_ms=int(FUTURE.timestamp() * 1_000))
        async with OPENERS[kind](topic, again) as reader:
            await trio.sleep(3)
            world.internet.heal()
            assert await take(reader, 1) == [(2, b"future")]

    with_lost_topic_partition(scenario, 2)


def test_a_pending_start_survives_a_transaction_and_a_seek_of_another_partition():
    async def scenario(world, topic, beyond):
        await trio.sleep(5)
        async with topic.subscribe("s", from_="end", auto_commit_s=None) as reader:
            async with topic._client.transaction("t") as transaction:
                await transaction.commit_position(reader)
            await (
                world.nodes[world.leader("events")]
                .broker.subscriptions.seek_offsets("events", "s", [(0, 0)])
                .wait()
            )
            assert await take(reader, 1) == [(0, b"old")]
            await reader.commit()
        world.internet.heal()
        await trio.sleep(10)
        await topic.publish(b"while closed", partition=2)
        async with topic.subscribe("s", from_="end") as reader:
            assert await take(reader, 1) == [(2, b"while closed")]

    with_lost_topic_partition(scenario, 2)


def test_an_added_partition_that_is_offline_is_read_from_its_beginning():
    async def scenario(world, topic, beyond):
        await trio.sleep(5)
        await world.nodes[world.leader("events")].broker.offsets.commit("s", "events", [(0, 1), (1, 1)]).wait()
        async with topic.subscribe("s", from_="end") as reader:
            world.internet.heal()
            assert await take(reader, 2) == [(2, b"old")] * 2

    with_lost_topic_partition(scenario, 2)


@sampled_grid(way=["receive", "consume", "read"], wait_s=[2, 10])
def test_a_client_leaves_a_node_that_alone_cannot_reach_a_partition(way, wait_s):
    async def scenario(world):
        async with world.client() as client:
            create = client.topic if way == "read" else client.queue
            source = await create("jobs", partitions=3, replicas=1)
            await source.publish(b"job", partition=0)
            await trio.sleep(3)
            own = world.nodes[world.leader("jobs")].node_id
        first = own % 3 + 1
        world.internet.cut(HOSTS[own], HOSTS[first])
        world.internet.cut(HOSTS[first], HOSTS[own])
        await trio.sleep(wait_s)
        async with world.client(first, first % 3 + 1) as client:
            with trio.fail_after(40):
                if way == "read":
                    message = await anext((await client.topic("jobs")).read(from_="beginning"))
                elif way == "consume":
                    message = await anext((await client.queue("jobs")).consume())
                else:
                    queue = await client.queue("jobs")
                    (message,) = await queue.receive(wait_s=10) or await queue.receive()
            assert message.value == b"job"

    simulate(0, scenario)


@pytest.mark.verify
def test_a_client_keeps_its_node_and_its_group_while_a_partition_is_offline():
    async def scenario(world, topic, beyond):
        await trio.sleep(5)
        revoked, received = [], []
        async with world.client() as client:
            topic = await client.topic("events")
            async with topic.subscribe("s", group=True, on_revoked=revoked.append) as member:
                queue = await client.queue("jobs")
                await queue.publish(b"held")
                async with queue.consume() as consumer:
                    held = await anext(consumer)
                    with trio.move_on_after(20):
                        await topic.publish(b"keyed", partition=0)
                    with trio.move_on_after(20):
                        async for message in member:
                            received.append(message.partition)
                    await held.ack()
                assert (revoked, sorted(received)) == ([], [1, 2])

    with_lost_topic_partition(scenario, 0)


def test_a_node_without_a_majority_sends_its_clients_elsewhere():
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        await trio.sleep(5)
        groups = world.nodes[lost].metadata.catalogue.topic("jobs").groups
        assert world.nodes[lost % 3 + 1].metadata.outages.is_offline(groups[0])
        assert not any(map(world.nodes[lost].metadata.outages.is_offline, groups))

    with_lost_node(scenario)


@pytest.mark.verify
def test_the_consume_command_prints_what_it_can_reach_and_then_waits(capfd):
    async def scenario(world, queue, lost, healthy):
        await queue.publish(b"reachable", partition=healthy[0])
        world.cut_off(lost)
        await trio.sleep(5)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_from_queue, queue, Printer(None, False), ConsumerFlags(), False, True)
            await trio.sleep(3)
            assert "reachable" in capfd.readouterr().out.splitlines()
            world.internet.heal()
        assert "stranded" in capfd.readouterr().out.splitlines()

    with_lost_node(scenario)


def test_a_queue_is_counted_without_a_partition_that_has_just_been_lost():
    async def scenario(world, queue, lost, healthy):
        await queue.publish(b"job", partition=healthy[0])
        world.cut_off(lost)
        assert (await world.nodes[lost % 3 + 1].broker.declared.status("jobs", "", True, False).wait()).ready == 1

    with_lost_node(scenario)


def test_a_worker_sets_up_its_subscription_in_the_outage():
    async def scenario(world, topic, beyond):
        await trio.sleep(5)
        source = SubscriptionSource("events", "s", "s.dead", "beginning", None)
        with trio.fail_after(3):
            assert (await source.declare(topic._client)).settings["dead_letter"] == "s.dead"
        world.internet.heal()
        async with await source.consume(topic._client, 10) as consumer:
            await trio.sleep(5)
            for _ in range(4):
                await (await anext(consumer)).reject()
        await trio.sleep(2)
        assert (await (await topic._client.queue("s.dead")).backlog()).records == 4

    with_lost_topic_partition(scenario, 0)


def test_a_change_reaches_a_lost_partition_when_it_returns(caplog):
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        await trio.sleep(5)
        with trio.fail_after(3):
            await QueueSource("jobs", "jobs.dead", {}).declare(queue._client)
        assert f"{PARTITIONS - len(healthy)} of its partitions apply the change only once" in caplog.text
        world.internet.heal()
        await trio.sleep(5)
        (stranded,) = await queue.receive()
        await stranded.reject()
        (dead,) = await (await queue._client.queue("jobs.dead")).receive()
        assert dead.value == b"stranded"

    with_lost_node(scenario)


@pytest.mark.verify
def test_a_pause_is_not_confirmed_without_every_partition():
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        await trio.sleep(5)
        with pytest.raises(plait.OutcomeUnknown):
            await queue.pause()

    with_lost_node(scenario)


@pytest.mark.parametrize("way", ["consume", "receive"])
def test_a_new_leader_waits_for_an_exclusive_consumer_while_the_first_partition_is_lost(monkeypatch, way):
    reattach = ConsumerProxy._reattach

    async def reattach_slowly(proxy):
        await trio.sleep(2 if proxy.options.exclusive else 0)
        await reattach(proxy)

    monkeypatch.setattr(ConsumerProxy, "_reattach", reattach_slowly)

    async def scenario(world):
        async with world.client() as client:
            await client.queue("jobs", partitions=2, replicas=2)
        await trio.sleep(5)
        first, second = world.nodes[1].metadata.catalogue.topic("jobs").groups
        (lost,) = (n for n, node in world.nodes.items() if second not in node.groups.opened)
        assert first in world.nodes[lost].groups.opened
        replicas = [node.groups.opened[second] for n, node in world.nodes.items() if n != lost]

        async def move_leader():
            await trio.sleep(0.5)  # just before the newcomer stops waiting for the first partition
            leader, follower = sorted(replicas, key=lambda each: not each.ready)
            await leader.transfer(follower.replica).wait()

        async with world.client(lost % 3 + 1) as client, trio.open_nursery() as nursery:
            queue = await client.queue("jobs")
            async with queue.consume(exclusive=True) as consumer:
                await passes_through(queue, consumer, [0, 1])
                world.cut_off(lost)
                await trio.sleep(5)
                nursery.start_soon(move_leader)
                if way == "receive":
                    await trio.sleep(1)
                with trio.fail_after(20), pytest.raises(plait.InUse):
                    await (anext(queue.consume()) if way == "consume" else queue.receive())

    simulate(0, scenario)


def test_an_expiring_queue_is_looked_up_with_its_first_partition_alone():
    async def scenario(world):
        async with world.client() as client:
            await (await client.queue("jobs", partitions=3, replicas=1, expires_ms=600_000)).publish(
                b"job", partition=0
            )
        first = world.leader("jobs")
        world.cut_off(first % 3 + 1)
        await trio.sleep(5)
        with trio.fail_after(1):
            assert (await world.nodes[first].broker.declared.status("jobs", "", True, False).wait()).ready == 1

    simulate(0, scenario)


def test_the_status_reports_partitions_whose_majority_needs_a_hung_disk():
    async def scenario(world):
        async with world.client(1) as client:
            queue = await client.queue("jobs")
            await queue.publish(b"job")
            world.cut_off(3)
            await trio.sleep(5)
            assert (await client.cluster_status())["leaderless"] == 0
            world.disks[2].hung = True
            try:
                with trio.move_on_after(10):
                    await queue.publish(b"job")
                rows = (await client.cluster_status())["unhealthy"]
                assert next(each["problems"] for each in rows if each["partition"] == "jobs/0") == ["no leader"]
            finally:
                world.disks[2].hung = False

    simulate(0, scenario)


def test_a_timeout_names_the_missing_leader():
    async def scenario(world, queue, lost, healthy):
        world.cut_off(lost)
        with pytest.raises(plait.PlaitError, match=rf"{queue.name}/\d+: no leader was found.*down: node {lost}\)"):
            await queue.backlog()

    with_lost_node(scenario)


@pytest.mark.parametrize("wait_s", [0, 3])
def test_describe_browse_and_purge_use_the_other_partitions_and_name_the_lost_ones(wait_s):
    async def scenario(world, queue, lost, healthy):
        others = [number for number in range(PARTITIONS) if number not in healthy]
        for partition in healthy:
            await queue.publish(b"job", partition=partition)
        world.cut_off(lost)
        await trio.sleep(wait_s)
        with trio.fail_after(1 if wait_s else 10):
            found = await queue.describe()
            rows = found.details["partitions_detail"]
            assert found.unavailable == [each["partition"] for each in rows if each["failure"]] == others
            assert sum(each["backlog_records"] for each in rows) == len(healthy)
            assert found.stuck[0]["code"] == "no_quorum"
            page = await queue.peek()
            assert ([each.partition for each in page], list(page.unavailable)) == (healthy, others)
            assert list((await queue.pending()).unavailable) == others
            with pytest.raises(plait.OutcomeUnknown, match="keep their messages") as partial:
                await queue.purge()
            assert (partial.value.records, partial.value.unavailable) == (len(healthy), others)
            await queue.publish(b"job", partition=healthy[0])
            node = world.nodes[lost % 3 + 1]
            with pytest.raises(plait.OutcomeUnknown) as partial:  # as the gateways ask
                await through_failover(node.clock, lambda: node.broker.queues.purge("jobs").wait())
            assert (partial.value.records, partial.value.unavailable) == (1, others)
        with trio.move_on_after(8) as waited:
            await queue.backlog()
        assert waited.cancelled_caught, "a backlog of 0 would be wrong"
        world.internet.heal()
        await trio.sleep(5)
        assert [each.value for each in await queue.peek()] == [b"stranded"]

    with_lost_node(scenario)


def test_subscriptions_are_listed_and_purged_without_a_lost_partition():
    async def scenario(world, topic, beyond):
        await trio.sleep(3)
        async with topic.subscribe("s", shared=True, from_="beginning"):
            with trio.fail_after(1):
                (found,) = await topic.subscriptions()
        assert (found["backlog_records"], found["unavailable"]) == (2, [0])
        with trio.fail_after(1), pytest.raises(plait.OutcomeUnknown, match="keep their messages: 0;"):
            await topic.seek_subscription("s", "end")
        assert (await topic.subscriptions())[0]["backlog_records"] == 0

    with_lost_topic_partition(scenario, 0)


@pytest.mark.verify
def test_lost_quorum_does_not_read_like_an_election():
    async def scenario(world):
        async with world.client(1) as client:
            queue = await client.queue("jobs")
            await queue.publish(b"before")
            world.cut_off(2)
            world.cut_off(3)
            with pytest.raises(plait.OutcomeUnknown) as unknown:
                await queue.publish(b"in doubt")
            assert "nothing was" not in unknown.value.message
            for request in lambda: queue.publish(b"refused"), lambda: client.queue("new"):
                with pytest.raises(plait.PlaitError, match=r"no majority .* \(down: node 2, node 3\)"):
                    await request()

    simulate(0, scenario)
