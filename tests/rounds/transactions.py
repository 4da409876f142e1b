"""Transactions of one record. The partition and the coordinators of transaction and group are on three nodes."""

from tests.integration.zones.producer import start_producer
from tests.rounds import prepared
from tests.rounds.measure import operation


@operation("Kafka transaction, protocol 1", leader=(6, 4))
async def kafka_transaction_1(zones, case):
    producer = await _start_producer(zones, case, protocol=1)

    async def request():
        await producer.add_partition()
        await producer.produce()
        await producer.end()

    return request


@operation("Kafka transaction with offsets, protocol 1", leader=(9, 7))
async def kafka_transaction_1_with_offsets(zones, case):
    producer = await _start_producer(zones, case, protocol=1)

    async def request():
        await producer.add_partition()
        await producer.produce()
        await producer.add_group()
        await producer.send_offset()
        await producer.end()

    return request


@operation("Kafka transaction, protocol 2", leader=(6, 4))
async def kafka_transaction_2(zones, case):
    producer = await _start_producer(zones, case, protocol=2)

    async def request():
        await producer.produce()
        await producer.end()

    return request


@operation("Kafka transaction with offsets, protocol 2", leader=(7, 6))
async def kafka_transaction_2_with_offsets(zones, case):
    producer = await _start_producer(zones, case, protocol=2)

    async def request():
        await producer.produce()
        await producer.send_offset()
        await producer.end()

    return request


@operation("SDK transaction", leader=(10, 6))
async def sdk_transaction(zones, case):
    client, topic, name = await _start_sdk(zones, case)

    async def request():
        async with client.transaction(name) as transaction:
            await transaction.publish(topic, b"m")

    return request


async def _start_sdk(zones, case):
    leader = await prepared.topic(zones, case)
    name = zones.name_coordinated_by(zones.other_than(leader), case.name)
    client = await zones.sdk(leader)
    return client, await client.topic(case.name), name


async def _start_producer(zones, case, protocol):
    await prepared.topic(zones, case)
    return await start_producer(zones, case.name, protocol)
