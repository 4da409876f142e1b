"""A replica whose state breaks an invariant is fenced, and the other replicas go on serving."""

import pytest
import trio

from node.delivery.record_state import LEASED
from node.state.subscriptions import QUEUE_SUBSCRIPTION
from tests.integration.simulated_cluster import World, simulate


def negative_count(partition):
    partition.state.shared[QUEUE_SUBSCRIPTION].window.counts[LEASED] -= 5


def offset_gap(partition):
    partition.state.next_offset += 1


@pytest.mark.parametrize(("corrupt", "reason"), [(negative_count, "negative count"), (offset_gap, "next offset")])
def test_violation_fences_only_its_replica(corrupt, reason):
    async def scenario(world: World):
        async with world.client() as client:
            queue = await client.queue("jobs")
            await queue.publish(b"first")
            await trio.sleep(10)
            node = next(each for each in world.nodes.values() if each.node_id != world.leader("jobs"))
            partition = node.replicas.partition_of(node.metadata.catalogue.topic("jobs").groups[0])
            corrupt(partition)
            await queue.publish(b"second")
            async with queue.consume(idle_timeout_s=1) as consumer:
                values = []
                async for message in consumer:
                    values.append(message.value)
                    await message.ack()
            assert values == [b"first", b"second"]
            assert reason in partition.group.failure

    simulate(0, scenario)
