"""An ack that a node has forwarded succeeds although the leader stops or crashes. All times are simulated."""

import pytest
import trio

from node.rpc.partition import SettleLeasesRpc
from tests.integration.simulated_cluster import HOSTS, simulate

JOBS = 300


async def ack_all_while(world, disturb):
    """Acknowledge a steady stream of messages through a follower, and call `disturb` in the middle."""
    async with world.client() as client:
        await (await client.queue("jobs", partitions=1)).publish_many([b"job"] * JOBS)
    leader = world.leader("jobs")
    follower = max(node for node in HOSTS if node != leader)  # the other one is the likely successor
    async with world.client(follower) as client:
        queue = await client.queue("jobs")
        async with queue.consume(prefetch=JOBS) as consumer, trio.open_nursery() as tasks:
            messages = [await anext(consumer) for _ in range(JOBS)]
            for message in messages:
                if message.offset == 20:
                    tasks.start_soon(disturb, leader, follower)
                tasks.start_soon(message.ack)
                await trio.sleep(0.0005)
        assert (await queue.backlog()).records == 0


@pytest.mark.verify
def test_acks_are_sent_again_after_the_leader_is_lost():
    async def scenario(world):
        async def cut_off(leader, follower):
            world.cut_off(leader)

        await ack_all_while(world, cut_off)

    simulate(0, scenario)


def test_stopping_node_waits_until_a_slow_peer_has_stopped_forwarding_to_it(monkeypatch):
    monkeypatch.setattr(SettleLeasesRpc, "IDEMPOTENT", False)  # stands for any request that cannot be repeated

    async def scenario(world):
        async def delay_news(follower):
            await trio.sleep(0.002)  # the shutdown's announcement still arrives
            for host in HOSTS.values():
                world.internet.cut(host, HOSTS[follower])
            await trio.sleep(0.12)
            world.internet.heal()

        async def stop(leader, follower):
            async with trio.open_nursery() as tasks:
                tasks.start_soon(delay_news, follower)
                await world.nodes[leader].hand_over()
                await world.nodes[leader].close()

        await ack_all_while(world, stop)

    simulate(0, scenario)
