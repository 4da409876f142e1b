"""A node reports a stream as missing only once the other nodes know that it is gone. Time is simulated."""

import trio

from cluster.model.redis_key_commands import ChangeKeys
from tests.integration.simulated_cluster import simulate

TTL_MS = 1_000


def test_stream_that_expires_after_a_refresh_is_missing_only_after_the_next():
    async def scenario(world):
        async with world.client() as client:
            await client.topic("events", partitions=1)
        keys = world.nodes[1].broker.keys
        await keys.refresh()
        topic_id = keys.peek("events").topic.topic_id
        await keys.change(ChangeKeys("expire", ["events"], b"", "after", TTL_MS, [], topic_id=topic_id)).wait()
        await keys.refresh()
        state = keys.peek("events")
        assert not state.is_expired

        await trio.sleep((state.ttl_ms + 1) / 1_000)
        assert keys.peek("events").is_expired

        await keys.refresh()
        assert keys.peek("events") is None
        for node in world.nodes.values():
            assert node.metadata.catalogue.log_time_ms >= state.deadline_ms

    simulate(0, scenario)
