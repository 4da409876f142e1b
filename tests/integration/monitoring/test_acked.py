"""The total behind the consume rate of the console and `plait top`."""

import trio

from tests.integration.virtual_time import in_virtual_time


async def acked(client):
    await trio.sleep(5)
    return {each["name"]: (each["acked"], each["backlog"]) for each in await client.overview("queue")}


@in_virtual_time
async def test_only_acks_count(plait_broker):
    async with plait_broker.connect() as client:
        await client.queue("dead")
        jobs = await client.queue("jobs", partitions=2)
        expiring = await client.queue("expiring", message_ttl_ms=1_000)
        delay = await client.queue("delay", message_ttl_ms=1_000, expired="dead-letter", dead_letter="dead")
        await acked(client)
        for queue in (jobs, expiring, delay):
            await queue.publish_many([b"job"] * 10)
        async with jobs.consume(prefetch=3) as consumer:
            await (await anext(consumer)).ack()
            await (await anext(consumer)).reject()
            async with client.transaction("settle") as transaction:
                await transaction.ack(await anext(consumer))
        await jobs.purge(leased=True)
        assert await acked(client) == {"dead": (0, 10), "delay": (0, 0), "expiring": (0, 0), "jobs": (2, 0)}
