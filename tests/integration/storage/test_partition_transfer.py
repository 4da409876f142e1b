"""Export of a partition and its import into an empty one."""

from __future__ import annotations

import anyio
import pytest

import plait
from cluster.model.features import FLOOR
from tests.integration.clusters import NODES, running_cluster, until
from tests.integration.simulated_cluster import simulate
from tests.integration.storage.partition_transfer_helpers import begin_import, copy, export, load
from tests.integration.topics.compaction_helpers import SMALL, newest
from tests.integration.virtual_time import in_virtual_time

LARGE = b"x" * 300_000


async def store(transaction, destination):
    """Publish a batch that is large enough to be stored before the transaction ends."""
    for _ in range(2):
        await transaction.publish(destination, LARGE)
    await anyio.sleep(1)


async def contents(topic):
    return [(each.offset, each.timestamp_ms, each.key, each.value) async for each in topic.read(to_end=True)]


async def drain(consumer):
    found = []
    while True:
        with anyio.move_on_after(2) as waiting:
            message = await anext(consumer)
        if waiting.cancelled_caught:
            return found
        found.append((message.value, message.deliveries))
        await message.ack()


def replicas(world, name):
    topic_id = world.nodes[world.leader(name)].metadata.catalogue.topic(name).groups[0]
    return [node.replicas.partition_of(topic_id) for node in world.nodes.values()]


async def assert_replicas_agree(world, name):
    await anyio.sleep(5)
    snapshots = {each.state.snapshot() for each in replicas(world, name)}
    assert len(snapshots) == 1
    (snapshot,) = snapshots
    state = type(replicas(world, name)[0].state)(False)
    state.restore(snapshot)
    assert state.snapshot() == snapshot


@pytest.mark.verify
def test_import_is_exactly_once_across_retries_and_leader_changes():
    async def scenario(world):
        async with world.client() as client:
            source, target = await client.topic("source"), await client.topic("target")
            for number in range(10):
                await source.publish(LARGE, key=b"%d" % number)
            first, second, *rest = pages = await export(client, "source")
            with pytest.raises(plait.BadRequest, match="lacks an earlier page"):
                await load(client, "target", [second])
            assert await load(client, "target", [first, first]) == [False, False]
            with pytest.raises(plait.BadRequest, match="another backup"):
                await load(client, "target", await export(client, "source"))
            assert await contents(target) == []
            await assert_replicas_agree(world, "target")
            world.cut_off(world.leader("target"))
            assert await load(client, "target", pages) == [False] * (len(rest) + 1) + [True]
            world.internet.heal()
            assert await load(client, "target", pages) == [True] * len(pages)
            assert await contents(target) == await contents(source)
            await target.publish(b"new")
            assert (await contents(target))[-1][::3] == (10, b"new")
            await assert_replicas_agree(world, "target")

    simulate(1, scenario)


@in_virtual_time
async def test_queue_gets_unacknowledged_messages_with_their_options(plait_broker):
    async with plait_broker.connect(namespace="") as client:
        source, target = await client.queue("source"), await client.queue("target", max_deliveries=1)
        await source.publish_many([b"acked", b"leased", b"acked too"])
        async with source.consume(prefetch=3, lease_s=600) as consumer:
            first, _, third = [await anext(consumer) for _ in range(3)]
            await first.ack()
            await third.ack()
            await source.pause()
            await source.publish(b"later", delay_s=100)
            await source.publish(b"expires", ttl_s=3)
            await source.publish(b"urgent", priority=9, dedup_id="once")
            async with client.transaction("open") as transaction:
                await store(transaction, source)
                await copy(client, "source", "target")
        await target.publish(b"duplicate", dedup_id="once")
        await anyio.sleep(5)
        async with target.consume(prefetch=1) as consumer:
            assert await drain(consumer) == [(b"urgent", 1), (b"leased", 2)]
            await anyio.sleep(100)
            assert await drain(consumer) == [(b"later", 1)]


@in_virtual_time
async def test_subscriptions_keep_their_acks_and_transactions_stay_invisible(plait_broker):
    async with plait_broker.connect(namespace="") as client:
        source, target = await client.topic("source"), await client.topic("target")
        for name in ("billing", "new"):
            await target.create_subscription(name, from_="end")
        await source.create_subscription("gone")
        await source.publish_many([b"0", b"1", b"2"])
        async with client.transaction("aborted") as transaction:
            await store(transaction, source)
            await transaction.abort()
        async with source.subscribe("billing", shared=True, from_="beginning") as consumer:
            messages = [await anext(consumer) for _ in range(3)]
            await messages[1].ack()
            async with client.transaction("open") as transaction:
                await store(transaction, source)
                await source.publish(b"5")
                await copy(client, "source", "target")
        *_, last = found = [each[::3] for each in await contents(target)]
        assert found == [(0, b"0"), (1, b"1"), (2, b"2"), (last[0], b"5")]
        assert last[0] >= 5, "the transactions' batches were not stored"
        async with target.subscribe("billing", shared=True) as consumer:
            assert await drain(consumer) == [(b"0", 2), (b"2", 2), (b"5", 2)]
        async with target.subscribe("new", shared=True) as consumer:
            assert [value for value, _ in await drain(consumer)] == [b"0", b"1", b"2", b"5"]


@in_virtual_time
async def test_held_partition_gets_pending_dead_letters_after_its_own_import(plait_broker):
    async with plait_broker.connect(namespace="") as client:
        for name in ("dead", "new-dead"):
            await client.queue(name)
        dead = await client.queue("dead")
        source = await client.queue("source", dead_letter="dead")
        await client.queue("target", dead_letter="new-dead")
        await dead.publish(b"old")
        dead_pages = await export(client, "dead")
        await dead.delete()
        await source.publish(b"rejected")
        async with source.consume() as consumer:
            await (await anext(consumer)).reject()
        await begin_import(client, "new-dead", dead_pages[0])
        await copy(client, "source", "target")
        await anyio.sleep(5)
        assert await load(client, "new-dead", dead_pages) == [True]
        await anyio.sleep(30)
        async with (await client.queue("new-dead")).consume() as consumer:
            assert await drain(consumer) == [(b"old", 1), (b"rejected", 1)]


@in_virtual_time
async def test_restored_dead_letters_are_redriven_to_their_own_partition(plait_broker):
    async with plait_broker.connect(namespace="") as client:

        async def create():
            dead, topic = await client.queue("dead"), await client.topic("sales", partitions=2)
            await topic.create_subscription("billing", dead_letter="dead", filter=plait.Filter({"a": "1"}))
            return dead, topic

        dead, topic = await create()
        for partition in (0, 1):
            await topic.publish(b"%d" % partition, partition=partition, headers={"a": b"1"})
        async with topic.subscribe("billing", shared=True) as consumer:
            for _ in range(2):
                message = await anext(consumer)
                await (message.reject() if message.value == b"1" else message.ack())
        await anyio.sleep(5)
        pages = {each: await export(client, *each) for each in (("sales", 0), ("sales", 1), ("dead", 0))}
        await topic.delete()
        await dead.delete()
        dead, topic = await create()
        for (name, partition), each in pages.items():
            await load(client, name, each, partition)
        assert (await dead.redrive()).moved == 1
        async with topic.subscribe("billing", shared=True) as consumer:
            assert await drain(consumer) == [(b"1", 1)]


@in_virtual_time
async def test_bad_pages_are_refused_and_harm_no_replica(plait_broker):
    async with plait_broker.connect(namespace="") as client:
        source, target = await client.queue("source"), await client.queue("target")
        await client.topic("topic")
        await source.publish(b"payload")
        (page,) = await export(client, "source")
        for name, bad, message in (
            ("source", page, "has received messages"),
            ("topic", page, "is a topic"),
            ("target", page[:-1], "not from a Plait backup"),
            ("target", b"", "not from a Plait backup"),
            ("target", page.replace(b"payload", b"PAYLOAD"), "is corrupt"),
        ):
            with pytest.raises(plait.BadRequest, match=message):
                await load(client, name, [bad])
        await target.publish(b"still empty and usable")
        await client.queue("other")
        with pytest.raises(plait.BadRequest, match="cannot read the backup's snapshot"):
            await load(client, "other", [page[:-20] + b"\xff" * 20])
        assert (await (await client.queue("other")).backlog()).records == 0


@pytest.mark.verify
async def test_export_outlives_a_purge_and_its_import_survives_restarts(tmp_path):
    async with running_cluster(tmp_path, SMALL.storage) as cluster, plait.connect(cluster.addresses) as client:

        async def reclaim(name):
            for node in cluster.nodes:
                cluster.replica(node.node_id, name).group.release()
                await cluster.log(node.node_id, name).snapshot_now()

        source, target = await client.queue("source"), await client.queue("target")
        values = [b"%02d" % number + LARGE for number in range(16)]
        for value in values:
            await source.publish(value)
        async with source.consume(prefetch=16) as consumer:
            for message in [await anext(consumer) for _ in values][::2]:
                await message.ack()
        await cluster.agreed("source")
        leader = (await cluster.leader("source")).node_id
        follower = next(each for each in NODES if each != leader)

        async def purge():
            await source.purge()
            await cluster.agreed("source")
            await reclaim("source")
            await until(lambda: not cluster.log(follower, "source").statistics().segment_bytes)

        pages = await export(client, "source", after_cut=purge)
        await until(lambda: not cluster.log(leader, "source").statistics().segment_bytes)

        await cluster.kill(follower)
        await load(client, "target", pages[:2])
        await reclaim("target")
        await cluster.start(follower)
        await cluster.agreed("target")
        for step in (lambda: load(client, "target", pages), lambda: reclaim("target")):
            for node_id in NODES:
                await cluster.kill(node_id)
            await cluster.start(*NODES)
            await cluster.agreed("target")
            await step()
        await cluster.move("target", follower)
        async with target.consume() as consumer:
            assert [(await anext(consumer)).value for _ in range(8)] == values[1::2]
        assert (await target.backlog()).records == 8


@in_virtual_time
async def test_compacted_topic_keeps_its_gaps(plait_broker):
    async with plait_broker.connect(namespace="") as client:
        source, target = [await client.topic(name, cleanup="compact") for name in ("source", "target")]
        for number in range(30):
            await source.publish(b"%d" % number, key=b"%d" % (number % 3))
        while len(await newest(source)) > 3:  # noqa: ASYNC110 - in virtual time
            await anyio.sleep(1)
        await copy(client, "source", "target")
        assert await contents(target) == await contents(source)
        assert [each[0] for each in await contents(target)] == [27, 28, 29]


@in_virtual_time
async def test_messages_in_a_blocked_redrive_or_exchange_are_not_lost(plait_broker):
    async with plait_broker.connect(namespace="") as client:
        blocked, dead = await client.queue("blocked"), await client.queue("dead")
        await begin_import(client, "blocked", (await export(client, "dead"))[0])
        for name, queue in (("old", blocked), ("new", dead)):
            await (await client.exchange(name, "fanout")).bind(queue)
        source = await client.queue("source", dead_letter_exchange="old")
        target = await client.queue("target", dead_letter_exchange="new")
        await source.publish(b"routed")
        async with source.consume() as consumer:
            await (await anext(consumer)).reject()
        await source.publish(b"redriven")
        await source.redrive(to="blocked", wait=False)
        await anyio.sleep(2)
        assert (await source.redrive_status()).waiting == {"blocked": 1}
        await copy(client, "source", "target")
        for queue, value in ((target, b"redriven"), (dead, b"routed")):
            async with queue.consume() as consumer:
                assert await drain(consumer) == [(value, 1)]


async def test_restore_is_refused_until_every_node_is_upgraded(tmp_path, monkeypatch):
    monkeypatch.setattr("node.node.FEATURES", FLOOR)
    async with running_cluster(tmp_path) as cluster:
        broker = cluster.nodes[0].broker
        for request in (broker.backup.restore(b""), broker.transfers.import_page("jobs", 0, b"")):
            with pytest.raises(plait.Unavailable, match="upgrade node"):
                await request.wait()
