"""Message groups and deduplication hold for every protocol, connection, partition count and change of settings.

The oracle knows nothing of partitions. It lists the accepted messages in order, without repeated ids.
"""

import os
import random
from contextlib import closing, suppress
from urllib.error import HTTPError

import pika
import pytest
import redis
from confluent_kafka import Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions

import plait
from tests.integration.amqp.broker import wait_until
from tests.integration.interop.placement_clients import Publishers, Refused, Sent
from tests.integration.sqs.broker import running_broker, running_cluster

EVERYWHERE = ["sdk", "sdk_producer", "sdk_transaction", "sdk_exchange", "sdk_partition_0", "amqp", "kafka", "http"]
KINDS = {"queue": EVERYWHERE, "fifo": [*EVERYWHERE, *["sqs", "sns"] * 3], "topic": EVERYWHERE}
STEPS = 40
NAMES = [f"name-{number}" for number in range(12)]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    flags = ["--amqp", "127.0.0.1:0", "--http", "127.0.0.1:0", "--redis", "127.0.0.1:0"]
    with running_broker(tmp_path_factory.mktemp("placement"), *flags) as node:
        yield node


@pytest.fixture
def client(broker):
    with broker.native() as connected:
        yield connected


@pytest.fixture
def name():
    return f"test-{os.urandom(6).hex()}"


def drain(queue):
    """Receive all that is available, check that no group has two messages out, acknowledge, and repeat."""
    received = []
    while backlog(queue):
        held = []
        while messages := queue.receive(max_messages=100, wait_s=0):
            held += messages
        groups = [message.delivery.group for message in held if message.delivery.group]
        assert len(groups) == len(set(groups)), f"two messages of one group are held at once: {groups}"
        for message in held:
            received.append(message.text)
            message.ack()
    return received


def backlog(queue):
    return sum(partition["backlog_records"] for partition in queue.describe().details["partitions_detail"])


def read_with_kafka(broker, name, partitions):
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": name, "enable.partition.eof": True})
    with closing(consumer):
        consumer.assign([TopicPartition(name, number, 0) for number in range(partitions)])
        values = []
        while partitions:
            message = consumer.poll(30)
            if message.error():
                partitions -= 1
            else:
                values.append(message.value().decode())
        return values


def try_resize(rng, broker, client, name):
    wanted = client.describe(name).partitions + rng.randint(1, 2)
    with suppress(plait.InUse, plait.SettingInvalid, KafkaException):
        if rng.random() < 0.5:
            client.resize(name, partitions=wanted)
        else:
            admin = AdminClient({"bootstrap.servers": broker.bootstrap})
            admin.create_partitions([NewPartitions(name, wanted)])[name].result()


def run_program(broker, client, name, kind, seed, ways):
    rng = random.Random(f"{kind} {seed}")
    name += ".fifo" if kind == "fifo" else ""
    create = client.topic if kind == "topic" else client.queue
    destination = create(name, partitions=[4, 1, 2, 7][seed % 4])
    client.exchange(name, "fanout").bind(destination)
    publishers = Publishers(broker, client, destination)
    id_share = 0.7 if seed % 3 != 1 else 0  # without ids, a drained queue can be resized
    accepted = []
    received = []
    for step in range(STEPS):
        roll = rng.random()
        if roll < 0.12:
            try_resize(rng, broker, client, name)
        elif roll < 0.17:
            client.change(name, dedup_window_ms=rng.choice([600_000, 3_600_000]))
        elif roll < 0.25 and kind != "topic":
            received += drain(destination)
            try_resize(rng, broker, client, name)
        else:
            groups = NAMES[:3] if kind == "fifo" else [None, *NAMES[:3]]
            sent = Sent(
                f"message {step}",
                key=rng.choice([None, *NAMES[:4]]),
                group=rng.choice(groups) if kind != "topic" else None,
                dedup_id=rng.choice(NAMES) if rng.random() < id_share else None,
            )
            with suppress(Refused):
                getattr(publishers, rng.choice(ways))(sent)
                if sent.dedup_id is None or sent.dedup_id not in [earlier.dedup_id for earlier in accepted]:
                    accepted.append(sent)

    expected = sorted(sent.body for sent in accepted)
    assert len(expected) >= 5
    if kind == "topic":
        assert sorted(record.text for record in destination.read(to_end=True)) == expected
        assert sorted(read_with_kafka(broker, name, client.describe(name).partitions)) == expected
        destination.create_subscription("shared", from_="beginning")
        subscription = destination.shared_subscription("shared")
        while len(received) < len(expected):
            received += [message.text for message in subscription.receive(max_messages=100, wait_s=10)]
        assert not subscription.receive(wait_s=0)
    else:
        received += drain(destination)
    assert sorted(received) == expected
    for group in NAMES:
        in_order = [sent.body for sent in accepted if sent.group == group]
        assert [body for body in received if body in in_order] == in_order


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("kind", KINDS)
def test_random_programs(broker, client, name, kind, seed):
    run_program(broker, client, name, kind, seed, KINDS[kind])


@pytest.mark.verify
@pytest.mark.parametrize("seed", range(2, 12))
@pytest.mark.parametrize("kind", KINDS)
def test_more_random_programs(broker, client, name, kind, seed):
    run_program(broker, client, name, kind, seed, [*KINDS[kind], "cli"])


def test_resize_waits_for_groups_and_ids_and_older_clients_follow_it(client, name):
    queue = client.queue(name, dedup_window_ms=2_000)
    queue.publish("grouped", group="a")
    with pytest.raises(plait.InUse, match="message groups"):
        client.resize(name, partitions=4)
    queue.publish("with an id", dedup_id="a")
    drain(queue)
    with pytest.raises(plait.InUse, match="deduplication ids"):
        client.resize(name, partitions=4)

    def resize():
        with suppress(plait.InUse):
            return client.resize(name, partitions=4)

    wait_until(resize)
    assert len({queue.publish("after", group=group).partition for group in NAMES}) == 4


def test_an_id_that_another_partition_has_reserved_but_not_used_is_refused(client, name):
    topic = client.topic(name, partitions=2)
    with client.transaction(name) as transaction:
        transaction.publish(topic, "x" * 600_000, partition=0, dedup_id="id")
        transaction.publish(topic, "x" * 600_000, partition=0)  # fills the batch, which is then sent
        wait_until(lambda: topic.describe().details["partitions_detail"][0]["end"])
        with pytest.raises(plait.BadRequest, match="has reserved the deduplication id"):
            topic.publish("racing", partition=1, dedup_id="id")
    topic.publish("late", partition=1, dedup_id="id")
    assert [record.partition for record in topic.read(to_end=True)] == [0, 0]


def test_dead_letters_and_redriven_messages_join_their_group(client, name):
    work = client.queue(name, partitions=4)
    client.exchange(name, "fanout").bind(work)
    retry = client.queue(f"{name}-retry", dead_letter_exchange=name)
    parked = client.queue(f"{name}-parked")
    for group in NAMES:
        work.publish("first", group=group)
        retry.publish("dead letter", key="key", group=group)
        parked.publish("redriven", key="key", group=group)
    for message in retry.receive(max_messages=100):
        message.reject()
    parked.redrive(to=name)
    wait_until(lambda: backlog(work) == 3 * len(NAMES))
    assert drain(work)[: len(NAMES)] == ["first"] * len(NAMES)


def test_dead_letter_queue_with_several_partitions_refuses_groups(client, name):
    dead = client.queue(f"{name}-dead", partitions=2)
    client.queue(name, dead_letter=dead.name)
    with pytest.raises(plait.BadRequest, match="dead-letter queue with 2 partitions"):
        dead.publish("", group="a")


@pytest.mark.parametrize(
    "header", ["plait.delay", "plait.deliver-at", "plait.ttl", "plait.expires-at", "plait.priority", "plait.group"]
)
def test_topic_refuses_what_it_cannot_honour(broker, client, name, header):
    topic = client.topic(name)
    queue = client.queue(f"{name}-queue")
    exchange = client.exchange(name, "fanout")
    exchange.bind(topic)
    exchange.bind(queue)

    class WithOption(Sent):
        options = property(lambda _: {"headers": {header: "5"}})
        headers = property(lambda _: {header: "5"})

    publishers = Publishers(broker, client, topic)
    for way in EVERYWHERE:
        with pytest.raises((plait.PlaitError, Refused, pika.exceptions.ChannelClosedByBroker, HTTPError)):
            getattr(publishers, way)(WithOption("refused"))
    with pytest.raises(plait.BadRequest, match=header) as caught:
        topic.publish_many(["before", plait.Message("refused", headers={header: "5"}), "after"])
    assert caught.value.stored == 2
    assert [record.text for record in topic.read(to_end=True)] == ["before", "after"]
    assert backlog(queue) == 0


def test_topic_passes_on_amqp_priority_and_expiration_as_a_rabbitmq_stream_does(broker, client, name):
    topic = client.topic(name)
    client.exchange(name, "fanout").bind(topic)
    with pika.BlockingConnection(pika.URLParameters(f"amqp://{broker.ready['amqp']}/")) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish(name, "", b"kept", pika.BasicProperties(priority=3, expiration="1"))
    assert [record.text for record in topic.read(to_end=True)] == ["kept"]


def test_queue_without_priorities_refuses_one(client, name):
    with pytest.raises(plait.BadRequest, match="max_priority"):
        client.queue(name, max_priority=0).publish("", priority=1)


def test_amqp_consumer_can_publish_a_deduplicated_message_again(broker, client, name):
    client.queue(name)
    with pika.BlockingConnection(pika.URLParameters(f"amqp://{broker.ready['amqp']}")) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("", name, b"job", pika.BasicProperties(headers={"plait.dedup": "7", "retries": 0}))
        _, properties, body = channel.basic_get(name, auto_ack=True)
        assert properties.headers == {"retries": 0}
        channel.basic_publish("", name, body, properties)
        assert channel.basic_get(name, auto_ack=True)[2] == b"job"


def test_sdk_lag_leaves_out_duplicates(client, name):
    topic = client.topic(name)
    topic.publish_many([plait.Message(text, dedup_id=text) for text in "abbbb"])
    with topic.subscribe("billing") as subscription:
        assert subscription.lag() == {0: 2}
        assert [next(subscription).text for _ in "ab"] == ["a", "b"]
        assert subscription.lag() == {0: 0}


def test_redis_stream_has_no_duplicates(broker, client, name):
    topic = client.topic(name)
    with redis.Redis.from_url(f"redis://{broker.ready['redis']}") as stream:
        stream.xadd(name, {"data": "a"})
        topic.publish_many([plait.Message(text, dedup_id=text) for text in "bbcb"])
        stream.xadd(name, {"data": "d"})
        assert [fields[b"data"] for _, fields in stream.xrange(name)] == [b"a", b"b", b"c", b"d"]
        assert stream.xlen(name) == 4


@pytest.mark.verify
def test_topic_deduplicates_across_failovers_and_restarts(tmp_path):
    def publish_all(number):
        with cluster.native() as client:
            topic = client.topic("events", partitions=3)
            topic.publish_many([plait.Message(id_, key=f"{id_} {number}", dedup_id=id_) for id_ in NAMES])
            assert sorted(record.text for record in topic.read(to_end=True)) == sorted(NAMES)

    with running_cluster(tmp_path) as cluster:
        publish_all(0)
        for number, node in enumerate(cluster.nodes, start=1):
            node.kill()
            publish_all(number)
            node.start()


@pytest.mark.parametrize("partitions", [1, 2])
@pytest.mark.parametrize("way", ["sdk", "sdk_exchange", "amqp", "kafka", "http"])
def test_fifo_queue_refuses_what_it_cannot_order_or_deduplicate(broker, client, name, way, partitions):
    queue = client.queue(f"{name}.fifo", partitions=partitions)
    client.exchange(queue.name, "fanout").bind(queue)
    publish = getattr(Publishers(broker, client, queue), way)
    refusals = (plait.BadRequest, pika.exceptions.ChannelClosedByBroker, HTTPError, Refused)
    with pytest.raises(refusals):
        publish(Sent("no group"))
    queue.publish("grouped", group="a")
    with closing(broker.client("sqs")) as sqs:
        url = sqs.get_queue_url(QueueName=queue.name)["QueueUrl"]
        sqs.set_queue_attributes(QueueUrl=url, Attributes={"ContentBasedDeduplication": "true"})
    with pytest.raises(refusals):
        publish(Sent("no id", group="a"))
    queue.publish("complete", group="a", dedup_id="1")
    assert drain(queue) == ["grouped", "complete"]


def test_exchange_stores_no_copy_of_what_a_fifo_queue_refuses(client, name):
    exchange = client.exchange(name, "fanout")
    standard = client.queue(name)
    exchange.bind(standard)
    exchange.bind(client.queue(f"{name}.fifo"))
    with pytest.raises(plait.BadRequest, match="is a FIFO queue"):
        exchange.publish("no group")
    assert backlog(standard) == 0


def test_queue_that_amqp_declared_with_a_fifo_name_needs_no_group(broker, client, name):
    with pika.BlockingConnection(pika.URLParameters(f"amqp://{broker.ready['amqp']}/")) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare(f"{name}.fifo", durable=True)
        channel.basic_publish("", f"{name}.fifo", b"plain")
    assert drain(client.queue(f"{name}.fifo", create=False)) == ["plain"]
