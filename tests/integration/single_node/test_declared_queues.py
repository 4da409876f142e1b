"""Conditional deletion and the permissions of declared queues and direct replies, in virtual time."""

import pytest
import trio

from cluster.auth.principal import Principal
from node.broker import ANONYMOUS, BrokerSession
from plait.wire.errors import NotFound, PermissionDenied
from tests.integration.nodes import batch_of
from tests.integration.simulated_cluster import simulate
from tests.integration.virtual_logins import secured


@secured
async def test_delete_if_empty_never_loses_an_acknowledged_publish(site):
    session = BrokerSession(site.broker, Principal("admin"), "")
    queue = await session.admin.create("queue", "q", {}).wait()
    earlier = session.publisher.publish("q", 0, batch_of(b"kept"), "client")
    assert not await session.declared.delete("q", queue.id, True).wait()
    await earlier.wait()
    assert await session.queues.purge("q", False, None, 0).wait() == 1

    deletion = session.declared.delete("q", queue.id, True)
    (partition,) = site.broker.admin._replicas.partitions(queue.id).values()
    while not partition.leader.proposals.in_flight:
        await trio.lowlevel.checkpoint()
    with pytest.raises(NotFound):
        await session.publisher.publish("q", 0, batch_of(b"late"), "client").wait()
    assert await deletion.wait()


@secured
async def test_every_operation_checks_permissions(site):
    await site.admin.queue("q")
    await site.user("reader", read="q")
    reader, nobody = BrokerSession(site.broker, Principal("reader"), ""), BrokerSession(site.broker, ANONYMOUS, "")
    status = await reader.declared.status("q", "client").wait()
    for refused in (
        lambda: reader.declared.status("other", "client"),
        lambda: reader.declared.delete("q", status.id, False),
        lambda: reader.replies.open("token", bool),
        lambda: nobody.declared.register_owner("client"),
        lambda: nobody.replies.send("1.token", b"reply"),
    ):
        with pytest.raises(PermissionDenied):
            refused()


async def _exclusive_queue(node, name):
    session = BrokerSession(node.broker, ANONYMOUS, "")
    settings = {"exclusive": session.declared.register_owner(name), "replicas": 1}
    await session.admin.create("queue", name, settings).wait()
    return session


async def _pinned_queues_go_with_their_connection_or_node(world):
    async with world.client() as client:
        await client.queue("kept")
    for number, (node_id, node) in enumerate([*world.nodes.items()] * 4):
        name, catalogue, started_s = f"q{number}", node.metadata.catalogue, trio.current_time()
        session = await _exclusive_queue(node, name)
        assert list(catalogue.assignment(catalogue.topic(name).groups[0]).nodes) == [node_id]
        await session.declared.release(name).wait()
        assert catalogue.topic(name) is None
        assert trio.current_time() - started_s < 0.05, "waited for a heartbeat or a retry"

    await _exclusive_queue(world.nodes[3], "q")
    world.cut_off(3)
    await trio.sleep(50)
    assert world.nodes[1].metadata.catalogue.topic("q"), "a silent node may only be paused"
    with trio.fail_after(30):
        while world.nodes[1].metadata.catalogue.topic("q"):  # noqa: ASYNC110 - the catalogue has no event for it
            await trio.sleep(0.1)
    world.internet.heal()


@pytest.mark.verify
def test_pinned_queues_go_with_their_connection_or_node():
    simulate(0, _pinned_queues_go_with_their_connection_or_node)
