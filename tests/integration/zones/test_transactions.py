"""A Kafka transaction opens in a partition together with its first batch."""

import pytest
import trio
from pamqp.commands import Queue

from gateways.kafka.errors import Code
from gateways.kafka.schemas.fetch import FETCH
from gateways.kafka.schemas.offsets import OFFSET_FETCH
from tests.integration.kafka.fetching.fetch_helpers import body, values
from tests.integration.zones.cluster import in_zones, simulate_zones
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


@pytest.mark.parametrize("protocol", [1, 2])
@pytest.mark.parametrize("authentication", [False, True])
def test_a_node_forwards_to_the_coordinator_after_one_refusal(protocol, authentication):
    async def scenario(zones):
        _, producer = await prepare(zones, protocol)
        if protocol == 1:
            await producer.add_partition()
        await producer.produce(b"first")
        producer.coordinator = await zones.kafka(zones.leader("events"))
        assert await producer.try_to_end() == Code.CONCURRENT_TRANSACTIONS
        await producer.end()
        if protocol == 1:
            await producer.add_partition()
        await producer.produce(b"second")
        await producer.end()
        assert await committed(zones) == [b"first", b"second"]

    simulate_zones(scenario, authentication=authentication)


@pytest.mark.verify
@pytest.mark.parametrize("protocol", [1, 2])
@in_zones()
async def test_a_producer_gets_no_error_when_its_coordinators_are_handed_over(zones, protocol):
    _, producer = await prepare(zones, protocol)
    for moves in (False, True):
        if moves:
            await zones.move_coordinator(producer.name)
            await zones.move_coordinator(producer.group)
        if protocol == 1:
            await producer.add_partition()
            await producer.add_group()
        await producer.produce()
        await producer.send_offset()
        await producer.end()
    assert await committed(zones) == [b"m", b"m"]


@in_zones()
async def test_a_late_commit_through_another_node_does_not_end_the_next_transaction(zones):
    _, producer = await prepare(zones, protocol=1)
    direct, forwarder = producer.coordinator, await zones.kafka(zones.leader("events"))
    await producer.add_partition()
    await producer.produce(b"kept")
    producer.coordinator = forwarder
    assert await producer.try_to_end() == Code.CONCURRENT_TRANSACTIONS  # the connection now has a ticket
    producer.coordinator = direct
    await producer.end()
    await producer.add_partition()
    await producer.produce(b"aborted")
    producer.coordinator = forwarder
    assert await producer.try_to_end() == Code.CONCURRENT_TRANSACTIONS
    producer.coordinator = direct
    await producer.end(committed=False)
    assert await committed(zones) == [b"kept"]


async def stable_offset(producer):
    groups = [{"group_id": producer.group, "topics": [{"name": "events", "partition_indexes": [0]}]}]
    response = await producer.group_coordinator.call(OFFSET_FETCH, 8, groups=groups, require_stable=True)
    partition = response.groups[0].topics[0].partitions[0]
    assert partition.error_code == Code.NONE, "no offset stays staged"
    return partition.committed_offset


@pytest.mark.parametrize("protocol", [1, 2])
@in_zones()
async def test_offsets_follow_their_transactions_whether_or_not_the_group_was_guessed(zones, protocol):
    admin, producer = await prepare(zones, protocol)
    # Whether the transaction has the next offset, whether it commits, and the committed offset after it.
    for has_offset, commits, expected in (True, True, 1), (True, False, 1), (False, True, 1), (True, True, 3):
        if protocol == 1:
            await producer.add_partition()
        await producer.produce()
        if has_offset:
            if protocol == 1:
                await producer.add_group()
            await producer.send_offset()
        await producer.end(commits)
        assert await stable_offset(producer) == expected
    assert await admin.transactions() == []


@in_zones()
async def test_a_fenced_producer_cannot_stage_offsets_in_its_guessed_group(zones):
    _, zombie = await prepare(zones, protocol=2)
    await zombie.produce()
    await zombie.send_offset()
    await zombie.end()
    await zombie.produce()
    successor = await zones.sdk(1)
    async with successor.transaction(zombie.name):
        pass
    assert await zombie.try_to_send_offset() == Code.INVALID_PRODUCER_EPOCH
    assert await stable_offset(zombie) == 1


@in_zones()
async def test_in_protocol_1_a_guessed_group_takes_no_offsets_until_it_is_added(zones):
    _, producer = await prepare(zones, protocol=1)
    await producer.add_group()
    await producer.send_offset()
    await producer.end()
    await producer.add_partition()
    assert await producer.try_to_send_offset() == Code.INVALID_TXN_STATE
    await producer.end()
    assert await stable_offset(producer) == 1


@in_zones()
async def test_uncommitted_messages_do_not_count_as_ready(zones):
    client = await zones.sdk(1)
    queue = await client.queue("jobs")
    await zones.settle()
    amqp = await zones.amqp(1)
    sqs = await zones.sqs(1)
    url = (await sqs.call("GetQueueUrl", QueueName="jobs"))["QueueUrl"]

    async def counts():
        attributes = (await sqs.call("GetQueueAttributes", QueueUrl=url, AttributeNames=["All"]))["Attributes"]
        declared = await amqp.call(Queue.Declare(queue="jobs", passive=True))
        visible, not_visible = (attributes[f"ApproximateNumberOfMessages{end}"] for end in ("", "NotVisible"))
        return declared.message_count, int(visible), int(not_visible)

    producer = await start_producer(zones, "jobs", protocol=2)
    await producer.produce()
    assert await counts() == (0, 0, 1)
    await producer.end()
    assert await counts() == (1, 1, 0)
    assert len(await queue.receive(wait_s=0)) == 1
