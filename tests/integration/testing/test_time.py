"""`advance_time` returns with its effects in place, so nothing here waits or retries after it."""

import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pika
import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import plait
from tests.integration.amqp.broker import wait_until
from tests.integration.testing.clients import NAME, Amqp, Kafka, Native, Redis, Sqs

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # pika's blocking connection


def texts(queue):
    return [message.text for message in queue.receive(wait_s=0)]


@pytest.mark.parametrize("delay_s", [10, 3_600, 30 * 86_400])
def test_a_delay_ends_when_it_is_due_and_not_before(stack, plait_broker, delay_s):
    queue = Native(stack, plait_broker).to
    queue.publish("later", delay_s=delay_s)
    plait_broker.advance_time(delay_s / 2)
    assert texts(queue) == []
    plait_broker.advance_time(timedelta(seconds=delay_s / 2))
    assert texts(queue) == ["later"]


def test_a_waiting_receive_gets_what_falls_due(stack, plait_broker):
    client = Native(stack, plait_broker)
    client.to.publish("later", delay_s=3_600)
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(client.to.receive, wait_s=20)
        time.sleep(0.1)
        plait_broker.advance_time(1_800)
        plait_broker.advance_time(1_800)
        assert [each.text for each in waiting.result()] == ["later"]


def test_visibility_timeouts_deduplication_and_retention_in_sqs(stack, plait_broker):
    sqs = Sqs(stack, plait_broker).sqs
    attributes = {"FifoQueue": "true", "VisibilityTimeout": "3600", "MessageRetentionPeriod": "86400"}
    url = sqs.create_queue(QueueName="q.fifo", Attributes=attributes)["QueueUrl"]

    def send_and_receive():
        sqs.send_message(QueueUrl=url, MessageBody="a", MessageGroupId="g", MessageDeduplicationId="d")
        return len(sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10).get("Messages", []))

    assert (send_and_receive(), send_and_receive()) == (1, 0)
    plait_broker.advance_time(3_600)
    assert send_and_receive() == 2
    plait_broker.advance_time(timedelta(days=1, minutes=5))
    assert "Messages" not in sqs.receive_message(QueueUrl=url)


def test_a_chain_of_ttls_runs_to_its_end_and_the_connection_stays(stack, plait_broker):
    channel, target = Amqp(stack, plait_broker).channel, NAME
    for seconds in 16, 512, 1_024, 2_048:
        arguments = {
            "x-message-ttl": seconds * 1_000,
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": target,
        }
        channel.queue_declare(target := f"wait-{seconds}", durable=True, arguments=arguments)
    channel.basic_publish("", target, b"retry", pika.BasicProperties(message_id="m"))
    plait_broker.advance_time(3_590)
    assert channel.basic_get(NAME)[0] is None
    plait_broker.advance_time(10)
    method, _, body = channel.basic_get(NAME)
    assert body == b"retry"
    plait_broker.advance_time(timedelta(days=1))
    channel.basic_ack(method.delivery_tag)
    plait_broker.wait_until_drained(NAME)
    properties = plait_broker.published(NAME)[0].properties
    assert (properties["amqp.message_id"], properties["plait.dead-letter.reason"]) == ("m", "expired")


def test_a_consumer_is_not_overtaken_by_the_rest_of_the_advance(stack, plait_broker):
    client = Native(stack, plait_broker).client
    client.queue("dead")
    queue = client.queue("jobs", dead_letter="dead", max_deliveries=1)
    queue.publish("later", delay_s=60)
    with queue.consume() as messages:
        plait_broker.advance_time(3_600)
        next(messages).ack()
    assert plait_broker.published("dead") == []


def test_redis_keys_expire_and_entries_become_idle(stack, plait_broker):
    client = Redis(stack, plait_broker).client
    client.set("lock", "mine", ex=3_600)
    client.xadd(NAME, {"a": "b"})
    client.xreadgroup("g", "crashed", {NAME: ">"})
    client.expire(NAME, 7_000)
    plait_broker.advance_time(3_600)
    assert client.get("lock") is None
    assert len(client.xautoclaim(NAME, "g", "c", 3_600_000)[1]) == 1
    plait_broker.advance_time(3_600)
    assert not client.exists(NAME)


def test_kafka_retention(stack, plait_broker):
    admin = AdminClient({"bootstrap.servers": plait_broker.kafka_address})
    admin.create_topics([NewTopic(NAME, 1, config={"retention.ms": "3600000"})])[NAME].result(30)
    client = Kafka(stack, plait_broker)
    consumer = Consumer(client.settings | {"group.id": "g"})
    stack.callback(consumer.close)
    client.send("old")
    plait_broker.advance_time(3_700)
    assert consumer.get_watermark_offsets(TopicPartition(NAME, 0), 30) == (1, 1)
    client.send("new, with the client's own time")
    plait_broker.advance_time(60)
    assert consumer.get_watermark_offsets(TopicPartition(NAME, 0), 30) == (1, 2)


@pytest.mark.parametrize("seconds", [10, 86_400])
def test_a_reset_returns_to_the_real_time(stack, plait_broker, plait_broker_process, seconds):
    client = Redis(stack, plait_broker).client
    plait_broker.advance_time(seconds)
    client.set("ahead", "x", ex=100)
    client.xadd("stream", {"a": "b"})
    plait_broker_process.call("POST", "testing", "reset")
    assert client.keys() == []
    assert abs(plait_broker.advance_time(0) - datetime.now(UTC)) < timedelta(seconds=5)
    client.set("soon", "x", pxat=int(time.time() * 1_000) + 4_000)
    client.set("now", "x", px=1)
    wait_until(lambda: client.get("now") is None, 3)
    assert client.get("soon") == b"x"


def test_invalid_durations_are_refused(plait_broker):
    for duration in -1, timedelta(days=40_000):
        with pytest.raises(plait.BadRequest):
            plait_broker.advance_time(duration)
