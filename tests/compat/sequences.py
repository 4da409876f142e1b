"""Messages that several versions publish in turn to the same queues, topics and streams, in every protocol.

Each version publishes one round. The checks then expect what a single version would have delivered.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pika
from confluent_kafka import Consumer, Producer, TopicPartition

from tests.compat.gateway_load import amqp, redis_client, sqs
from tests.compat.processes import TIMEOUT_S, Broker, Version
from tests.compat.recorded import WRITTEN_AT_S
from tests.compat.scenario import client_of, read, take

HISTORIES = {
    "bf10a36": ("bf10a36",),
    "e57d41de": ("e57d41de",),
    "8c70b11f": ("8c70b11f",),
    "e57d41de-8c70b11f": ("e57d41de", "8c70b11f"),
    "e93e791d": ("e93e791d",),
    "8c70b11f-e93e791d": ("8c70b11f", "e93e791d"),
    "b4a92729": ("b4a92729",),
    "e93e791d-b4a92729": ("e93e791d", "b4a92729"),
    "c317a611": ("c317a611",),
    "b4a92729-c317a611": ("b4a92729", "c317a611"),
}
"""The releases that have used a saved directory, in order. It is among the fixtures of the last one."""
ROUND_S = 30
UPGRADED_AT_S = WRITTEN_AT_S + 170
"""Within the five minutes for which SQS remembers a deduplication id."""
DELAY_S = 600
DUE_AT_S = WRITTEN_AT_S + DELAY_S + 2 * ROUND_S
"""The delays of the releases' rounds have ended, and that of the round after the upgrade has not."""
NATIVE_PRIORITIES = (0, 9, 3)
AMQP_PRIORITIES = (0, 20, 255, 1, 100, 4, 254, 10, 99, 9)
MAX_PRIORITIES = (0, 5, 10, 100, 255)
FUTURE_ID_MS = 9_000_000_000_000


def start(version: Version, folder: Path, now_s: int, gateways: bool) -> Broker:
    protocols = ("amqp", "kafka", "redis", "sqs") if gateways else ()
    return Broker(version.at(now_s), folder, **dict.fromkeys(protocols, "127.0.0.1:0"))


def publish(broker: Broker, turn: int) -> None:
    """Publish round number `turn` in every protocol that the broker serves."""
    with client_of(broker.address) as client:
        for priority in NATIVE_PRIORITIES:
            client.queue("ranked").publish(f"{turn} {priority}", priority=priority)
        client.queue("grouped").publish(str(turn), group="g")
        client.queue("delayed").publish(str(turn), delay_s=DELAY_S)
        client.topic("events").publish(str(turn))
    if "amqp" not in broker.settings:
        return
    addresses = broker.ready()

    with amqp(addresses["amqp"]) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for highest in MAX_PRIORITIES:
            name = f"up-to-{highest}"
            channel.queue_declare(name, durable=True, arguments={"x-max-priority": highest} if highest else {})
            for priority in AMQP_PRIORITIES:
                channel.basic_publish("", name, f"{turn} {priority}", pika.BasicProperties(priority=priority))
        channel.basic_nack(channel.basic_get("up-to-255")[0].delivery_tag)
        channel.queue_declare("quorum", durable=True, arguments={"x-queue-type": "quorum"})
        channel.basic_publish("", "quorum", str(turn), pika.BasicProperties(priority=9 - turn))

    producer = Producer({"bootstrap.servers": addresses["kafka"], "transactional.id": "writer"})
    producer.init_transactions(TIMEOUT_S)
    for value, end in (("aborted", producer.abort_transaction), (str(turn), producer.commit_transaction)):
        producer.begin_transaction()
        producer.produce("ledger", value, partition=0, timestamp=WRITTEN_AT_S * 1000)
        assert producer.flush(TIMEOUT_S) == 0
        end(TIMEOUT_S)

    client = sqs(addresses["sqs"])
    url = client.create_queue(QueueName="steps.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
    for body in map(str, range(turn + 1)):  # all but the last are duplicates
        client.send_message(QueueUrl=url, MessageBody=body, MessageGroupId="g", MessageDeduplicationId=body)
    url = client.create_queue(QueueName="later")["QueueUrl"]
    client.send_message(QueueUrl=url, MessageBody=str(turn), DelaySeconds=DELAY_S)

    with redis_client(addresses["redis"]) as client:
        client.xadd("timed", {"turn": turn})
        client.xadd("ahead", {"turn": turn}, id="*" if turn else f"{FUTURE_ID_MS}-0")
        if not turn:
            client.xgroup_create("timed", "workers", id="0")


def check_order(broker: Broker, rounds: int) -> None:
    """Consume everything that has no delay."""
    turns = [str(turn) for turn in range(rounds)]
    with client_of(broker.address) as client:
        for name, expected in {"ranked": _by_priority(rounds, NATIVE_PRIORITIES, 9), "grouped": turns}.items():
            assert client.queue(name).backlog().records == len(expected), name
            assert _text(take(client.queue(name).consume(), len(expected))) == expected, name
        assert (client.queue("delayed").receive(10, wait_s=0), client.queue("delayed").backlog().records) == (
            [],
            rounds,
        )
        assert _text(read(client.topic("events"))) == turns
    if "amqp" not in broker.settings:
        return
    addresses = broker.ready()

    with amqp(addresses["amqp"]) as connection:
        channel = connection.channel()
        queues = {f"up-to-{most}": _by_priority(rounds, AMQP_PRIORITIES, most) for most in MAX_PRIORITIES}
        for name, expected in (queues | {"quorum": turns}).items():
            assert channel.queue_declare(name, passive=True).method.message_count == len(expected), name
            assert _text(channel.basic_get(name, auto_ack=True)[2] for _ in expected) == expected, name

    with closing(Consumer({"bootstrap.servers": addresses["kafka"], "group.id": "reader"})) as consumer:
        consumer.assign([TopicPartition("ledger", 0, 0)])
        assert _text(consumer.poll(TIMEOUT_S).value() for _ in turns) == turns

    client = sqs(addresses["sqs"])
    messages = _receive(client, "steps.fifo")
    assert [each["Body"] for each in messages] == turns
    numbers = [int(each["Attributes"]["SequenceNumber"]) for each in messages]
    assert numbers == sorted(set(numbers))
    assert (_receive(client, "later"), _delayed_count(client)) == ([], rounds)

    with redis_client(addresses["redis"]) as client:
        ((_, entries),) = client.xreadgroup("workers", "ann", {"timed": ">"})
        assert [fields["turn"] for _, fields in entries] == turns
        assert client.xrange("ahead") == [(f"{FUTURE_ID_MS}-{turn}", {"turn": turn}) for turn in turns]
        assert client.xinfo_stream("timed")["entries-added"] == rounds


def check_delays(broker: Broker, rounds: int) -> None:
    """At DUE_AT_S, only the last round's messages are still delayed."""
    due = [str(turn) for turn in range(rounds - 1)]
    with client_of(broker.address) as client:
        delayed = client.queue("delayed")
        assert _text(take(delayed.consume(), len(due))) == due
        assert (delayed.receive(10, wait_s=0), delayed.backlog().records) == ([], 1)
    if "amqp" in broker.settings:
        client = sqs(broker.ready()["sqs"])
        assert ([each["Body"] for each in _receive(client, "later", 20)], _delayed_count(client)) == (due, 1)


def _by_priority(rounds: int, priorities: tuple[int, ...], highest: int) -> list[str]:
    published = [(turn, priority) for turn in range(rounds) for priority in priorities]
    return [f"{turn} {priority}" for turn, priority in sorted(published, key=lambda each: -min(each[1], highest))]


def _text(values) -> list[str]:
    return [value and value.decode() for value in values]


def _receive(client, name: str, wait_s: int = 0) -> list[dict]:
    url = client.get_queue_url(QueueName=name)["QueueUrl"]
    options = {"MaxNumberOfMessages": 10, "WaitTimeSeconds": wait_s, "AttributeNames": ["All"]}
    return client.receive_message(QueueUrl=url, **options).get("Messages", [])


def _delayed_count(client) -> int:
    url, name = client.get_queue_url(QueueName="later")["QueueUrl"], "ApproximateNumberOfMessagesDelayed"
    return int(client.get_queue_attributes(QueueUrl=url, AttributeNames=[name])["Attributes"][name])
