"""A Kafka transaction opens in a partition together with its first batch."""

import pytest
import trio

from gateways.kafka.errors import Code
from gateways.kafka.schemas.fetch import FETCH
from tests.integration.kafka.fetching.fetch_helpers import body, values
from tests.integration.zones.cluster import in_zones
from tests.integration.zones.producer import start_producer


async def prepare(zones, protocol):
    admin = await zones.sdk(1)
    await admin.topic("events", leader_rack="a")
    await zones.settle()
    return admin, await start_producer(zones, "events", protocol)


async def committed(zones):
    kafka = await zones.kafka(zones.leader("events"))
    response = await kafka.call(FETCH, 12, **body("events", 0, isolation_level=1))
    partition = response.responses[0].partitions[0]
    assert partition.last_stable_offset == partition.high_watermark, "no transaction hangs"
    return values(partition)


@pytest.mark.parametrize("protocol", [1, 2])
@in_zones()
async def test_batches_that_are_sent_while_it_opens_keep_their_order(zones, protocol):
    admin, producer = await prepare(zones, protocol)
    sent = [b"%d" % number for number in range(5)]
    for _ in range(2):
        if protocol == 1:
            await producer.add_partition()
        for value in sent:
            await producer.send(value)
            await trio.sleep(0.0007)
        assert [await producer.error_code() for _ in sent] == [Code.NONE] * len(sent)
        await producer.end()
    assert await committed(zones) == 2 * sent
    assert await admin.transactions() == []


@in_zones()
async def test_a_new_leader_asks_the_coordinator(zones):
    admin, producer = await prepare(zones, protocol=1)
    await producer.add_partition()
    await admin.change("events", leader_rack="b")
    await zones.settle()
    producer.leader = await zones.kafka(2)
    await producer.produce(b"moved")
    await producer.end()
    assert await committed(zones) == [b"moved"]


@in_zones()
async def test_a_batch_outside_a_transaction_opens_none(zones):
    _, producer = await prepare(zones, protocol=1)
    await producer.add_partition()
    await producer.produce(b"kept")
    await producer.end()
    await producer.add_partition()
    await producer.end(committed=False)
    await producer.send(b"late")
    assert await producer.error_code() == Code.INVALID_TXN_STATE
    assert await committed(zones) == [b"kept"]
