"""Logins, metadata and declarations, through a node that does not lead the catalogue."""

from itertools import count

from pamqp.commands import Exchange, Queue

from gateways.kafka.schemas.metadata import METADATA
from tests.rounds import prepared
from tests.rounds.measure import operation


@operation("AMQP login with a password", other=(0, 0), authentication=True)
async def amqp_login(zones, case):
    return _login(zones, zones.amqp)


@operation("Kafka login with a password", other=(0, 0), authentication=True)
async def kafka_login(zones, case):
    return _login(zones, zones.kafka)


@operation("Redis login with a password", other=(0, 0), authentication=True)
async def redis_login(zones, case):
    return _login(zones, zones.redis)


@operation("SDK login with a password", other=(0, 0), authentication=True)
async def sdk_login(zones, case):
    async def request():
        await zones.sdk(_catalogue_follower(zones))

    return request


@operation("Kafka `Metadata` for one topic", other=(0, 0))
async def kafka_metadata(zones, case):
    return await _metadata(zones, case, topics=[{"name": case.name}])


@operation("Kafka `Metadata` for all topics", other=(1, 0))
async def kafka_metadata_of_all(zones, case):
    return await _metadata(zones, case, topics=None)


@operation("SDK: declare an existing queue", other=(0, 0))
async def sdk_existing_queue(zones, case):
    client = await zones.sdk(await prepared.sdk_queue(zones, case))

    async def request():
        await client.queue(case.name)

    return request


@operation("SQS: create an existing queue", other=(0, 0))
async def sqs_existing_queue(zones, case):
    node_id, _ = await prepared.sqs_queue(zones, case)
    sqs = await zones.sqs(node_id)

    async def request():
        await sqs.call("CreateQueue", QueueName=case.name)

    return request


@operation("AMQP: declare an existing queue", other=(1, 0))
async def amqp_existing_queue(zones, case):
    node_id = await prepared.amqp_queue(zones, case)
    return await _redeclare(zones, node_id, Queue.Declare(queue=case.name, durable=True))


@operation("AMQP: declare an existing exchange", other=(0, 0))
async def amqp_existing_exchange(zones, case):
    return await _redeclare(zones, _catalogue_follower(zones), Exchange.Declare(exchange=case.name, durable=True))


@operation("AMQP: declare an existing binding", other=(0, 0))
async def amqp_existing_binding(zones, case):
    node_id = await prepared.amqp_queue(zones, case)
    return await _redeclare(zones, node_id, Queue.Bind(queue=case.name, exchange="amq.direct", routing_key="key"))


@operation("AMQP: declare a new queue", other=(5, 5))
async def amqp_new_queue(zones, case):
    amqp = await zones.amqp(_catalogue_follower(zones))
    numbers = count()

    async def request():
        await amqp.call(Queue.Declare(queue=f"{case.name}-{next(numbers)}", durable=True))

    return request


def _catalogue_follower(zones):
    return zones.other_than(zones.catalogue_leader())


def _login(zones, connect):
    async def request():
        client = await connect(_catalogue_follower(zones))
        await client.close()

    return request


async def _metadata(zones, case, topics):
    kafka = await zones.kafka(await prepared.topic(zones, case))

    async def request():
        response = await kafka.call(METADATA, 12, topics=topics)
        error_codes = {each.name: each.error_code for each in response.topics}
        assert error_codes[case.name] == 0

    return request


async def _redeclare(zones, node_id, method):
    amqp = await zones.amqp(node_id)

    async def request():
        await amqp.call(method)

    await request()
    return request
