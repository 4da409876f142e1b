"""Creates a case's queue, topic or stream, and returns the node that its client must use."""

from pamqp.commands import Queue

from tests.rounds.measure import REQUESTS


async def sdk_queue(zones, case):
    async with zones.client() as client:
        await client.queue(case.name)
    return await case.node()


async def topic(zones, case):
    """The topic has one partition, with one record."""
    async with zones.client() as client:
        created = await client.topic(case.name, partitions=1)
        await created.publish(b"m")
    return await case.node()


async def amqp_queue(zones, case):
    amqp = await zones.amqp(1)
    await amqp.call(Queue.Declare(queue=case.name, durable=True))
    await amqp.close()
    return await case.node()


async def sqs_queue(zones, case):
    """Also return the queue's URL."""
    sqs = await zones.sqs(1)
    created = await sqs.call("CreateQueue", QueueName=case.name)
    await sqs.close()
    return await case.node(), created["QueueUrl"]


async def redis_stream(zones, case):
    """The stream has an entry for each request."""
    redis = await zones.redis(1)
    for _ in range(REQUESTS):
        await redis.call("XADD", case.name, "*", "data", "m")
    await redis.close()
    return await case.node()
