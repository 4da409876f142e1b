"""The leader applies admission limits to the original producer of a forwarded publish."""

from __future__ import annotations

from itertools import product
from pathlib import Path

import pytest
import trio

from cluster.admission.fair_queue import WAITING_PUBLISHES_PER_PRODUCER_MAX
from cluster.admission.wait_budget import LONG_WAITS_DIVISOR, PEER_WAITING_PUBLISHES_MAX
from node.partition.mailbox import Published
from node.state.forward_dedup import FORWARD_WINDOW
from plait.wire.errors import Closed, Overloaded
from replication.peers.settings import PeerSettings
from replication.runtime.promise import Promise
from tests.integration.cluster.routing_consumers_helpers import arrived
from tests.integration.cluster.routing_helpers import follower
from tests.integration.clusters import retrying, running_cluster, until
from tests.integration.nodes import batch_of, consume

FULL = {"max_backlog_records": 1}


async def test_a_full_queue_refuses_through_any_node(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("queue", "jobs", FULL))
        via = (await follower(cluster, "jobs")).broker
        await via.publisher.publish("jobs", 0, batch_of(b"a"), "c").wait()
        with pytest.raises(Overloaded) as refused:
            await via.publisher.publish("jobs", 0, batch_of(b"b"), "c").wait()
        assert refused.value.details["reason"] == "backlog"


async def test_blocked_forwarded_publish_does_not_delay_others(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("queue", "jobs", {**FULL, "overflow": "block"}))
        await retrying(lambda: cluster.node(1).broker.admin.create("queue", "other", {}))
        via = (await follower(cluster, "jobs")).broker
        await via.publisher.publish("jobs", 0, batch_of(b"a"), "c").wait()
        waiting = via.publisher.publish("jobs", 0, batch_of(b"b"), "c")
        for _ in range(20):
            await via.publisher.publish("other", 0, batch_of(b"x"), "c").wait()
        assert not waiting.done
        inbox, attachment = await consume(via, "jobs")
        await arrived(inbox, 1)
        await attachment.settle(0, "ack", 0, [(inbox.items[0][1], 0, 0)]).wait()
        assert (await waiting.wait()).base_offset == 1


async def test_blocked_publishes_are_dropped_when_their_client_or_node_disconnects(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("queue", "jobs", {**FULL, "overflow": "block"}))
        node = await follower(cluster, "jobs")
        via, leader = node.broker, await cluster.leader("jobs")
        admission = cluster.replica(leader.node_id, "jobs").admission
        await via.publisher.publish("jobs", 0, batch_of(b"a"), "c").wait()
        gone, stays = (
            via.publisher.publish("jobs", 0, batch_of(b"b"), "gone"),
            via.publisher.publish("jobs", 0, batch_of(b"c"), "c"),
        )
        await until(lambda: admission.waiting == 2)
        via.publisher.client_gone("gone")
        await until(lambda: admission.waiting == 1)
        with pytest.raises(Closed):
            await gone.wait()
        assert not stays.done
        await cluster.kill(node.node_id)
        await until(lambda: admission.waiting == 0)


@pytest.mark.verify
async def test_full_partitions_do_not_exhaust_the_peer_link(tmp_path: Path) -> None:
    """Block more publishes than the peer link allows RPCs in flight."""
    partitions, clients = 17, 8
    async with running_cluster(tmp_path) as cluster:
        full = {**FULL, "overflow": "block", "partitions": partitions}
        await retrying(lambda: cluster.node(1).broker.admin.create("queue", "full", full))
        await retrying(lambda: cluster.node(1).broker.admin.create("queue", "other", {}))
        leader = await cluster.gather("other", "full")
        via = next(node for node in cluster.nodes if node is not leader).broker
        for number in range(partitions):
            await via.publisher.publish("full", number, batch_of(b"first"), "c").wait()
        waiting: list[Promise[Published]] = []
        for number, client in product(range(partitions), range(clients)):
            for turn in range(WAITING_PUBLISHES_PER_PRODUCER_MAX):
                batch = batch_of(b"%d" % turn)
                waiting.append(via.publisher.publish("full", number, batch, f"client {number}.{client}"))
            await trio.lowlevel.checkpoint()
        assert len(waiting) > PeerSettings().requests_max
        for number in range(20):
            stored = await via.publisher.publish("other", 0, batch_of(b"%d" % number), "c").wait()
            assert stored.base_offset == number
        await until(lambda: any(reason_of(each) == "link_queue" for each in waiting))
        share = leader.pressure.wait_budget.nodes[via.node_id]
        assert share.publishes <= PEER_WAITING_PUBLISHES_MAX // LONG_WAITS_DIVISOR


async def test_publish_times_out_when_the_publish_queue_is_full(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("queue", "jobs", {**FULL, "overflow": "block"}))
        via = (await follower(cluster, "jobs")).broker
        await via.publisher.publish("jobs", 0, batch_of(b"first"), "c").wait()
        waiting = [
            via.publisher.publish("jobs", 0, batch_of(b"x"), f"client {number % 10}")
            for number in range(FORWARD_WINDOW)
        ]
        late = via.publisher.publish("jobs", 0, batch_of(b"late"), "client 9", 100)
        with pytest.raises(Overloaded) as refused:
            await late.wait()
        assert refused.value.details["reason"] == "lane"
        assert not any(each.done for each in waiting)


def reason_of(publish: Promise[Published]) -> str:
    """Return the rejection reason, or "" if there is none yet."""
    if publish.error is None:
        return ""
    assert isinstance(publish.error, Overloaded)
    return str(publish.error.details["reason"])


@pytest.mark.verify
async def test_queue_deletion_frees_publish_routing_state(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        for turn in range(3):
            await retrying(lambda: cluster.node(1).broker.admin.create("queue", "jobs", {"partitions": 3}))
            for node in cluster.nodes:
                for number in range(3):
                    await node.broker.publisher.publish("jobs", number, batch_of(b"%d" % turn), "c").wait()
            assert any(node.rpc_server.streams for node in cluster.nodes)
            await cluster.node(1).broker.admin.delete("jobs").wait()
            await until(lambda: all(node.rpc_server.streams == 0 for node in cluster.nodes))
