"""Deliveries from a backlog, and their acknowledgements."""

from functools import partial
from itertools import count

from pamqp.commands import Basic

from gateways.kafka.schemas.fetch import FETCH
from gateways.kafka.schemas.offsets import OFFSET_COMMIT
from tests.integration.kafka.fetching import fetch_helpers
from tests.rounds import prepared
from tests.rounds.measure import REQUESTS, operation


@operation("AMQP deliver and ack, prefetch 1", leader=(1, 1), other=(2, 1))
async def amqp_deliver_and_ack(zones, case):
    amqp = await zones.amqp(await prepared.amqp_queue(zones, case))
    for _ in range(REQUESTS):
        last = await amqp.publish(case.name)
    assert await amqp.confirmed(last)
    await amqp.call(Basic.Qos(prefetch_count=1))
    await amqp.call(Basic.Consume(queue=case.name))

    async def request():
        delivery = await amqp.delivery()
        await amqp.send(Basic.Ack(delivery.tag))

    return request


@operation("AMQP nack and redelivery, prefetch 1", leader=(1, 1), other=(2, 1))
async def amqp_nack_and_redeliver(zones, case):
    amqp = await zones.amqp(await prepared.amqp_queue(zones, case))
    assert await amqp.confirmed(await amqp.publish(case.name))
    await amqp.call(Basic.Qos(prefetch_count=1))
    await amqp.call(Basic.Consume(queue=case.name))

    async def request():
        delivery = await amqp.delivery()
        await amqp.send(Basic.Nack(delivery.tag, requeue=True))

    return request


@operation("AMQP `basic.get` and ack", leader=(1, 1), other=(2, 1))
async def amqp_get_and_ack(zones, case):
    amqp = await zones.amqp(await prepared.amqp_queue(zones, case))
    for _ in range(REQUESTS + 1):
        last = await amqp.publish(case.name)
    assert await amqp.confirmed(last)

    async def request():
        await amqp.send(Basic.Get(queue=case.name))
        await amqp.send(Basic.Ack((await amqp.delivery()).tag))

    return request


@operation("SQS `ReceiveMessage`", leader=(1, 1), other=(2, 1))
async def sqs_receive(zones, case):
    call = await _sqs_backlog(zones, case)

    async def request():
        response = await call("ReceiveMessage", WaitTimeSeconds=5, VisibilityTimeout=3_600)
        assert response["Messages"]

    return request


@operation("SQS `DeleteMessage`", leader=(1, 1), other=(2, 1))
async def sqs_delete(zones, case):
    call = await _sqs_backlog(zones, case)
    messages = []
    while len(messages) < REQUESTS:
        response = await call("ReceiveMessage", WaitTimeSeconds=5, MaxNumberOfMessages=10)
        messages += response["Messages"]

    async def request():
        await call("DeleteMessage", ReceiptHandle=messages.pop(0)["ReceiptHandle"])

    return request


@operation("Redis `XREADGROUP`", leader=(1, 1), other=(2, 1))
async def redis_xreadgroup(zones, case):
    redis = await _redis_group(zones, case)

    async def request():
        assert await redis.call("XREADGROUP", "GROUP", "workers", "a", "COUNT", 1, "STREAMS", case.name, ">")

    return request


@operation("Redis `XREAD` of 12 streams, which finds nothing", leader=(2, 0))
async def redis_xread_many(zones, case):
    redis = await zones.redis(await prepared.redis_stream(zones, case))
    keys = [f"{case.name}-{number}" for number in range(12)]
    ids = [await redis.call("XADD", key, "*", "n", 1) for key in keys]
    await zones.settle()

    async def request():
        assert await redis.call("XREAD", "STREAMS", *keys, *ids) is None

    return request


@operation("Redis `XACK`", leader=(1, 1), other=(2, 1))
async def redis_xack(zones, case):
    redis = await _redis_group(zones, case)
    [(_, entries)] = await redis.call("XREADGROUP", "GROUP", "workers", "a", "STREAMS", case.name, ">")

    async def request():
        entry_id, _ = entries.pop(0)
        assert await redis.call("XACK", case.name, "workers", entry_id) == 1

    return request


@operation("Kafka `Fetch`", leader=(0, 0))
async def kafka_fetch(zones, case):
    kafka = await zones.kafka(await prepared.topic(zones, case))

    async def request():
        response = await kafka.call(FETCH, 12, **fetch_helpers.body(case.name, 0))
        assert fetch_helpers.values(response.responses[0].partitions[0]) == [b"m"]

    return request


@operation("Kafka `OffsetCommit`", leader=(1, 1))
async def kafka_offset_commit(zones, case):
    leader = await prepared.topic(zones, case)
    coordinator = zones.other_than(leader, zones.catalogue_leader())
    group = zones.name_coordinated_by(coordinator, case.name)
    kafka = await zones.kafka(coordinator)
    offsets = count()

    async def request():
        topics = [{"name": case.name, "partitions": [{"committed_offset": next(offsets)}]}]
        response = await kafka.call(OFFSET_COMMIT, 8, group_id=group, topics=topics)
        assert response.topics[0].partitions[0].error_code == 0

    return request


async def _sqs_backlog(zones, case):
    """Return a function that calls an action on a queue with a message for each request."""
    node_id, url = await prepared.sqs_queue(zones, case)
    sqs = await zones.sqs(node_id)
    call = partial(sqs.call, QueueUrl=url)
    for _ in range(REQUESTS):
        await call("SendMessage", MessageBody="m")
    return call


async def _redis_group(zones, case):
    redis = await zones.redis(await prepared.redis_stream(zones, case))
    await redis.call("XGROUP", "CREATE", case.name, "workers", 0)
    return redis
