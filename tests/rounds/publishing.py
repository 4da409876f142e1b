"""Publishes, until they are confirmed."""

from itertools import count

import trio

from gateways.kafka.schemas.produce import INIT_PRODUCER_ID, PRODUCE
from plait.wire.batch import encode_batch
from tests.integration.kafka.producing import produce_helpers
from tests.rounds import prepared
from tests.rounds.measure import duration_s, operation
from tests.sim.environment import EPOCH_MS

LONG_DELAY_S = 0.02
"""Batches are pipelined only if a commit takes well over a millisecond."""
GAP_S = LONG_DELAY_S / 10
"""Between two publishes: the first has left, and is far from confirmed."""


@operation("SDK publish", leader=(1, 1), other=(2, 1))
async def sdk_publish(zones, case):
    client = await zones.sdk(await prepared.sdk_queue(zones, case))
    queue = await client.queue(case.name)

    async def request():
        await queue.publish(b"m")

    return request


@operation("AMQP publish", leader=(1, 1), other=(2, 1))
async def amqp_publish(zones, case):
    amqp = await zones.amqp(await prepared.amqp_queue(zones, case))

    async def request():
        number = await amqp.publish(case.name)
        assert await amqp.confirmed(number)

    return request


@operation("SQS `SendMessage`", leader=(1, 1), other=(2, 1))
async def sqs_send(zones, case):
    node_id, url = await prepared.sqs_queue(zones, case)
    return await _sqs_sender(zones, node_id, url)


@operation("Redis `XADD`", leader=(1, 1), other=(2, 1))
async def redis_xadd(zones, case):
    redis = await zones.redis(await prepared.redis_stream(zones, case))

    async def request():
        await redis.call("XADD", case.name, "*", "data", "m")

    return request


@operation("Kafka `Produce`", leader=(1, 1))
async def kafka_produce(zones, case):
    kafka = await zones.kafka(await prepared.topic(zones, case))
    producer_id = (await kafka.call(INIT_PRODUCER_ID, 4)).producer_id
    sequences = count()

    async def request():
        sequence = next(sequences)
        batch = encode_batch([b"m"], EPOCH_MS, producer_id=producer_id, producer_epoch=0, base_sequence=sequence)
        response = await kafka.call(PRODUCE, 9, **produce_helpers.request(case.name, batch))
        assert produce_helpers.result(response).error_code == 0

    return request


@operation("AMQP publish, with another in flight", leader=(1, 2), other=(2, 2), delay_s=LONG_DELAY_S)
async def amqp_second_publish(zones, case):
    amqp = await zones.amqp(await prepared.amqp_queue(zones, case))

    async def request():
        first = await amqp.publish(case.name)
        await trio.sleep(GAP_S)
        start_s = trio.current_time()
        second = await amqp.publish(case.name)
        assert await amqp.confirmed(first)
        assert await amqp.confirmed(second)
        return trio.current_time() - start_s

    return request


@operation("SQS `SendMessage`, with another in flight", leader=(1, 2), other=(2, 2), delay_s=LONG_DELAY_S)
async def sqs_second_send(zones, case):
    node_id, url = await prepared.sqs_queue(zones, case)
    send_first = await _sqs_sender(zones, node_id, url)
    send_second = await _sqs_sender(zones, node_id, url)

    async def request():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send_first)
            await trio.sleep(GAP_S)
            return await duration_s(send_second)

    return request


@operation("Redis `XADD`, with another in flight", leader=(1, 2), other=(2, 2), delay_s=LONG_DELAY_S)
async def redis_second_xadd(zones, case):
    redis = await zones.redis(await prepared.redis_stream(zones, case))

    async def request():
        await redis.send("XADD", case.name, "*", "data", "first")
        await trio.sleep(GAP_S)
        start_s = trio.current_time()
        await redis.send("XADD", case.name, "*", "data", "second")
        await redis.receive()
        await redis.receive()
        return trio.current_time() - start_s

    return request


async def _sqs_sender(zones, node_id, url):
    sqs = await zones.sqs(node_id)

    async def send():
        await sqs.call("SendMessage", QueueUrl=url, MessageBody="m")

    return send
