"""A client asks for an exclusive queue whose owner is connected to another node."""

import pytest
import trio

import plait
from node.broker.admin.declared_queues import CHANNEL
from tests.integration.simulated_cluster import simulate


@pytest.mark.parametrize("closes", [True, False])
def test_a_queue_is_not_locked_until_its_owners_node_says_so(closes):
    async def scenario(world):
        await trio.sleep(3)
        owner = world.nodes[3]
        settings = {"exclusive": owner.broker.exclusives.begin("old")}
        await owner.broker.admin.create("queue", "mine", settings).wait()
        handler = owner.peers._handlers.pop(CHANNEL)  # like a node that is starting
        status = world.nodes[1].broker.declared.status("mine", "new", False, False)
        await trio.sleep(3)
        owner.peers.serve(CHANNEL, handler)
        if closes:
            owner.broker.exclusives.end("old")
            assert await status.wait() is None
        else:
            assert not status.done
            with pytest.raises(plait.InUse):
                await status.wait()

    simulate(0, scenario)
