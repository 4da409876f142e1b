"""The cluster-wide overview, on three nodes."""

import trio

import plait
from tests.integration.clusters import WAIT_S, running_cluster


async def overview_when(broker, condition):
    """Poll until the destinations, by name, meet the condition."""
    with trio.fail_after(WAIT_S):
        while True:
            found = await broker.overview.get().wait()
            by_name = {each.name: each for each in found.destinations}
            if condition(by_name):
                return found, by_name
            await trio.sleep(0.1)


async def test_every_node_reports_the_same_figures(tmp_path):
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses) as client:
        jobs, events = await client.queue("jobs", partitions=3), await client.topic("events", partitions=2)
        await events.create_subscription("mail")
        for number in range(6):
            await jobs.publish(b"job", key=b"%d" % number)
            await events.publish(b"event", partition=number % 2)
        done, _held = await jobs.receive(max_messages=2, lease_s=600)
        await done.ack()
        await cluster.node(1).broker.offsets.commit("audit", "events", [(0, 2)]).wait()
        await cluster.node(1).broker.groups.join("live", "m", "c", ["events"], 60_000).wait()
        for node in cluster.nodes:
            found, by_name = await overview_when(node.broker, lambda rows: rows["jobs"].consumed == 1)
            queue, topic = by_name["jobs"], by_name["events"]
            assert (queue.published, queue.backlog, queue.leased, queue.consumers) == (6, 5, 1, 1)
            assert (queue.replicas, queue.stuck, found.missing_nodes) == (3, [], [])
            assert [(each.name, each.kind, each.partition_backlogs) for each in topic.subscriptions] == [
                ("mail", "shared", [3, 3]),
                ("audit", "stream", [1, 3]),
                ("live", "group", [3, 3]),
            ]
            assert all(0 < each.oldest_age_ms < WAIT_S * 1_000 for each in (queue, *topic.subscriptions))
            assert [(each.name, each.members, each.topics, each.lag) for each in found.groups] == [
                ("audit", 0, ["events"], 4),
                ("live", 1, ["events"], 6),
            ]
            assert await node.broker.overview.get().wait() is found, "cached"
