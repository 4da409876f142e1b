"""A purge is undone by a restore under another name and a redrive, which keeps each message's schedule."""

import pika
import pytest
import trio
from confluent_kafka import Producer

from plait.tools.backup.restore.restore import Restore
from plait.wire.backup.operations import DescribeTarget
from tests.integration.backup.scenario import running_nodes
from tests.integration.backup.simulated_archive import Site
from tests.integration.virtual_time import in_virtual_time


async def purge_and_undo(client, orders, after_s=10):
    site = Site(client)
    backup = await site.write()
    await orders.purge()
    await trio.sleep(after_s)
    target = await site.cluster.run(DescribeTarget(with_entries=True))
    restore = Restore(site.cluster, target, "", allow_anonymous=False, pause_expiry=True)
    await restore.only(backup, {"test.orders": "test.recovered"})
    recovered = await client.queue("recovered", create=False)
    await recovered.redrive(to="orders")


async def drain(queue):
    texts = []
    while messages := await queue.receive(1, wait_s=0):
        texts.append(messages[0].text)
        await messages[0].ack()
    return texts


@in_virtual_time
async def test_delays_end_when_they_would_have(plait_broker):
    async with plait_broker.connect() as client:
        orders = await client.queue("orders", delay_ms=20_000)
        await orders.publish("nacked", delay_s=0)
        (message,) = await orders.receive(1)
        await message.nack(delay_s=20)
        await orders.publish("ready", delay_s=0)
        await orders.publish("due meanwhile", delay_s=5)
        await orders.publish("own delay", delay_s=20)
        await orders.publish("default delay")
        await purge_and_undo(client, orders)
        assert await drain(orders) == ["ready", "due meanwhile"]
        await trio.sleep(11)
        assert await drain(orders) == ["nacked", "own delay", "default delay"]


@in_virtual_time
async def test_ttls_end_when_they_would_have(plait_broker):
    async with plait_broker.connect() as client:
        expired = await client.queue("expired")
        orders = await client.queue("orders", message_ttl_ms=20_000, dead_letter="expired", expired="dead-letter")
        await orders.publish("expired meanwhile", ttl_s=5)
        await orders.publish("own TTL", ttl_s=18)
        await orders.publish("default TTL")
        await purge_and_undo(client, orders)
        await trio.sleep(2)
        assert await drain(expired) == ["expired meanwhile"]
        await trio.sleep(10)
        assert await drain(expired) == ["own TTL", "default TTL"]


@in_virtual_time
async def test_a_message_that_would_be_dropped_on_arrival_stays(plait_broker):
    async with plait_broker.connect() as client:
        orders = await client.queue("orders")
        await orders.publish("expired meanwhile", ttl_s=5)
        await orders.publish("lasting")
        await purge_and_undo(client, orders)
        assert await drain(orders) == ["lasting"]
        assert await drain(await client.queue("recovered", create=False)) == ["expired meanwhile"]


@in_virtual_time
async def test_priorities_and_groups_hold_and_deduplication_drops_only_duplicates(plait_broker):
    async with plait_broker.connect() as client:
        orders = await client.queue("orders")
        await orders.publish("first", group="g", delay_s=20)
        await orders.publish("second", group="g", priority=9)
        await orders.publish("original", headers={"plait.dedup": "id"})
        await orders.publish("duplicate", headers={"plait.dedup": "id"})
        await orders.publish("urgent", priority=5)
        await purge_and_undo(client, orders)
        assert await drain(orders) == ["urgent", "original"]
        await trio.sleep(11)
        assert await drain(orders) == ["first", "second"]


@in_virtual_time
async def test_messages_return_to_their_partitions(plait_broker):
    async with plait_broker.connect() as client:
        orders = await client.queue("orders", partitions=3)
        for number in range(9):
            await orders.publish(f"without a key {number}")
            await orders.publish(f"in a group {number}", group=str(number))
        before = {message.text: message.partition for message in await orders.peek(limit=18)}
        await purge_and_undo(client, orders, after_s=0)
        assert {message.text: message.partition for message in await orders.peek(limit=18)} == before


@in_virtual_time
async def test_a_dead_letter_loses_its_delay_only_until_it_is_back_at_work(plait_broker):
    async with plait_broker.connect() as client:
        failed = await client.queue("failed", message_ttl_ms=5_000)
        orders = await client.queue("orders", dead_letter="failed")
        await orders.publish("order")
        (message,) = await orders.receive(1)
        await message.reject()
        (message,) = await failed.receive(1, wait_s=2)
        await message.nack(delay_s=3_600)
        await failed.redrive(to="orders")

        (message,) = await orders.receive(1)
        await message.nack(delay_s=20)
        await purge_and_undo(client, orders)
        assert await drain(orders) == []
        await trio.sleep(11)
        assert await drain(orders) == ["order"]


@pytest.mark.verify
def test_messages_of_other_protocols_return_unchanged(tmp_path, cli):
    with running_nodes(tmp_path / "nodes", 1) as cluster, cluster.nodes[0].amqp() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("amqp", durable=True, arguments={"x-max-priority": 200})
        for priority in (20, 100):
            properties = pika.BasicProperties(priority=priority, expiration="3600000", headers={"h": "v"})
            channel.basic_publish("", "amqp", b"", properties)
        producer = Producer(cluster.nodes[0].kafka_options)
        producer.produce("amqp", b"from Kafka", headers={"plait.delay": "3600000"})
        assert producer.flush(60) == 0

        sqs = cluster.nodes[0].client()
        standard = sqs.create_queue(QueueName="standard")["QueueUrl"]
        sqs.send_message(QueueUrl=standard, MessageBody="later", DelaySeconds=900)
        fifo = sqs.create_queue(QueueName="jobs.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
        sent = [
            sqs.send_message(QueueUrl=fifo, MessageBody=body, MessageGroupId="g", MessageDeduplicationId=body)
            for body in "abc"
        ]

        cli("backup", tmp_path / "backup", server=cluster)
        for name in ("amqp", "standard", "jobs.fifo"):
            cli("queue", "purge", name, "--yes", server=cluster)
            cli("restore", tmp_path / "backup", "--only", name, "--as", f"old-{name}", server=cluster)
            cli("queue", "redrive", f"old-{name}", "--to", name, server=cluster)

        for priority in (100, 20):
            method, properties, _ = channel.basic_get("amqp", auto_ack=True)
            assert method.routing_key == "amqp"
            assert properties == pika.BasicProperties(priority=priority, expiration="3600000", headers={"h": "v"})
        assert channel.basic_get("amqp")[0] is None
        assert not sqs.receive_message(QueueUrl=standard).get("Messages")
        received = sqs.receive_message(QueueUrl=fifo, MaxNumberOfMessages=10)["Messages"]
        assert [message["MessageId"] for message in received] == [response["MessageId"] for response in sent]
        with cluster.native() as client:
            assert client.queue("amqp").backlog().records == client.queue("standard").backlog().records == 1
