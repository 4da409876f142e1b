"""Kafka's protocol, through confluent-kafka."""

import contextlib
import itertools
import json
import time

from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic, OffsetSpec
from harness import WAIT_S, Suite, expect, fresh_name, wait_until

suite = Suite()
VALUES = [
    json.dumps({"order": n * 7919, "user": f"user-{n % 97}", "note": "deliver by Friday " * 3}).encode()
    for n in range(1_000)
]


def config(broker, settings):
    return {"bootstrap.servers": broker.address, "log_level": 0} | {
        k.replace("_", "."): v for k, v in settings.items()
    }


def results(futures):
    return [future.result(WAIT_S) for future in futures.values()]


def offsets(admin, topic, partitions):
    ends = admin.list_offsets({TopicPartition(topic, n): OffsetSpec.latest() for n in range(partitions)})
    return [end.offset for end in results(ends)]


def create(broker, stack, partitions=1, topics=1, settings=None):
    """Return an admin client and the first topic's name, once the topics serve."""
    admin, names = AdminClient(config(broker, {})), [fresh_name() for _ in range(topics)]
    results(admin.create_topics([NewTopic(name, partitions, config=settings or {}) for name in names]))
    stack.callback(lambda: results(admin.delete_topics(names)))

    def serves():
        with contextlib.suppress(KafkaException):
            return all(offsets(admin, name, partitions) for name in (names[0], names[-1]))

    wait_until(serves, 0.05)
    return admin, names[0]


def open_producer(broker, topic, **settings):
    producer = Producer(config(broker, {"queue_buffering_max_messages": 0} | settings))
    producer.list_topics(topic, WAIT_S)
    return producer


def open_consumer(broker, stack, **settings):
    defaults = {
        "group_id": fresh_name(),
        "auto_offset_reset": "earliest",
        "enable_auto_commit": False,
        "fetch_queue_backoff_ms": 1,
    }
    return stack.enter_context(contextlib.closing(Consumer(config(broker, defaults | settings))))


def send(producer, topic, count, keys=10_000):
    for n in range(count):
        producer.produce(topic, VALUES[n % 1_000], b"key-%d" % (n % keys))
    expect(producer.flush(WAIT_S), 0)


def read_all(consumer, topic, partitions):
    """Read from the start to the end, and return the number of records."""
    consumer.assign([TopicPartition(topic, n, 0) for n in range(partitions)])
    count, ended = 0, set()
    while len(ended) < partitions:
        for record in consumer.consume(1_000, 0.002):
            if record.error():
                expect(record.error().code(), KafkaError._PARTITION_EOF)
                ended.add(record.partition())
            else:
                count += 1
    return count


def time_reading(broker, stack, topic, partitions, count, **settings):
    consumer = open_consumer(broker, stack, enable_partition_eof=True, fetch_wait_max_ms=1, **settings)
    return broker.repeat(lambda: expect(read_all(consumer, topic, partitions), count), count)


def time_producing(broker, stack, partitions, count, **settings):
    admin, topic = create(broker, stack, partitions)
    producer, calls = open_producer(broker, topic, **settings), itertools.count()
    result = broker.repeat(lambda: (send(producer, topic, count), next(calls)), count)
    expect(sum(offsets(admin, topic, partitions)), next(calls) * count)
    return result


@suite.case("Produce keyed records to {} partitions, per message", 2, 200)
def produce(broker, partitions, stack):
    return time_producing(broker, stack, partitions, 20_000)


@suite.case("Produce keyed records with linger.ms=0 to {} partitions, per message", 2, 200)
def produce_at_once(broker, partitions, stack):
    return time_producing(broker, stack, partitions, 5_000, linger_ms=0)


@suite.case("Produce keyed records idempotently to {} partitions, per message", 2, 200)
def produce_idempotent(broker, partitions, stack):
    return time_producing(broker, stack, partitions, 20_000, enable_idempotence=True)


@suite.case("Produce with {}, per message", "zstd", "gzip")
def produce_compressed(broker, codec, stack):
    return time_producing(broker, stack, 2, 20_000, compression_type=codec)


@suite.case("Produce one record and flush")
def produce_one(broker, _, stack):
    return time_producing(broker, stack, 1, 1)


@suite.case("Consume {} partitions, per message", 2, 200)
def consume(broker, partitions, stack):
    _, topic = create(broker, stack, partitions)
    send(open_producer(broker, topic), topic, 100_000)
    return time_reading(broker, stack, topic, partitions, 100_000)


@suite.case("Consume records that were stored in batches of {}, per message", 1)
def consume_small_batches(broker, size, stack):
    _, topic = create(broker, stack)
    send(open_producer(broker, topic, batch_num_messages=size), topic, count := 10_000 * size)
    return time_reading(broker, stack, topic, 1, count)


@suite.case("Produce one record and receive it, on a consumer of {} partitions", 2, 200)
def tail(broker, partitions, stack):
    _, topic = create(broker, stack, partitions)
    producer, consumer = open_producer(broker, topic, linger_ms=0), open_consumer(broker, stack)
    consumer.assign([TopicPartition(topic, n, 0) for n in range(partitions)])
    turns = itertools.cycle(range(partitions))

    def step():
        producer.produce(topic, VALUES[0], partition=next(turns))
        expect(consumer.poll(WAIT_S).value(), VALUES[0])

    return broker.repeat(step)


@suite.case("Read a topic compacted from 200,000 records to 20,000, per message")
def compacted(broker, _, stack):
    settings = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0"}
    _, topic = create(broker, stack, settings=settings)
    producer, extra = open_producer(broker, topic), itertools.count(1)
    for n in range(200_000):  # every tenth record stays
        producer.produce(topic, VALUES[n % 1_000], b"hot" if n % 10 else b"key-%d" % n)
    consumer = open_consumer(broker, stack, enable_partition_eof=True, fetch_wait_max_ms=1)
    count = None
    while count is None or count > 20_200:
        producer.produce(topic, VALUES[0], b"roll-%d" % next(extra))  # only closed segments are compacted
        producer.flush(WAIT_S)
        time.sleep(0.5)
        count = read_all(consumer, topic, 1)
    return broker.repeat(lambda: expect(read_all(consumer, topic, 1) in range(20_000, count + 1), True), count)


def transact(producer, topic, count, commit=True):
    producer.begin_transaction()
    send(producer, topic, count)
    (producer.commit_transaction if commit else producer.abort_transaction)(WAIT_S)


def open_transactional(broker, topic):
    producer = open_producer(broker, topic, transactional_id=fresh_name(), retry_backoff_ms=1)
    producer.init_transactions(WAIT_S)
    return producer


@suite.case("Commit a transaction of 100 records on {} partitions", 1, 20)
def transaction(broker, partitions, stack):
    _, topic = create(broker, stack, partitions)
    producer = open_transactional(broker, topic)
    return broker.repeat(lambda: transact(producer, topic, 100))


@suite.case("Consume {} transactions of 100 with read_committed, a tenth aborted, per message", 20, 200)
def read_committed(broker, size, stack):
    _, topic = create(broker, stack)
    producer = open_transactional(broker, topic)
    for n in range(size):
        transact(producer, topic, 100, commit=n % 10 != 0)
    time.sleep(0.2)  # the last commit becomes visible after its response
    return time_reading(broker, stack, topic, 1, size * 90, isolation_level="read_committed")


@suite.case("Metadata of {} topics", 5, 500)
def metadata(broker, size, stack):
    admin, topic = create(broker, stack, topics=size)
    return broker.repeat(lambda: expect(topic in admin.list_topics(timeout=WAIT_S).topics, True))


@suite.case("List the end offsets of {} partitions", 2, 200)
def list_offsets(broker, partitions, stack):
    admin, topic = create(broker, stack, partitions)
    send(open_producer(broker, topic), topic, 2_000)
    return broker.repeat(lambda: expect(sum(offsets(admin, topic, partitions)), 2_000))


@suite.case("Offset for a time, in {:,} records", 5_000, 500_000)
def offsets_for_times(broker, size, stack):
    _, topic = create(broker, stack)
    producer, start_ms = open_producer(broker, topic), int(time.time() * 1000) - size
    for n in range(size):
        producer.produce(topic, VALUES[n % 1_000], timestamp=start_ms + n)
    expect(producer.flush(WAIT_S), 0)
    consumer, wanted = open_consumer(broker, stack), itertools.count(0, 7_919)

    def step():
        offset = next(wanted) % size
        expect(consumer.offsets_for_times([TopicPartition(topic, 0, start_ms + offset)], WAIT_S)[0].offset, offset)

    return broker.repeat(step)


@suite.case("Create and delete a topic of {} partitions", 1, 50)
def create_and_delete(broker, partitions, stack):
    admin, _ = create(broker, stack)

    def step():
        results(admin.create_topics([NewTopic(name := fresh_name(), partitions)]))
        results(admin.delete_topics([name]))

    return broker.repeat(step, calls_max=500 // partitions)  # Kafka does the work after it has answered


@suite.case("Describe a topic's configs")
def describe_configs(broker, _, stack):
    admin, topic = create(broker, stack, settings={"retention.ms": "3600000"})

    def step():
        (configs,) = results(admin.describe_configs([ConfigResource("topic", topic)]))
        expect(configs["retention.ms"].value, "3600000")

    return broker.repeat(step)


def join(broker, stack, topic, **settings):
    consumer = open_consumer(broker, stack, **settings)
    consumer.subscribe([topic])
    expect(consumer.poll(WAIT_S).value() in VALUES, True)
    return consumer


@suite.case("Join a new group, get the first record and leave, {} protocol", "classic", "consumer")
def first_record(broker, protocol, stack):
    _, topic = create(broker, stack, 6)
    send(open_producer(broker, topic), topic, 100)

    def step():
        with contextlib.ExitStack() as member:
            join(broker, member, topic, group_protocol=protocol)

    return broker.repeat(step)


def commit(consumer, topic, partitions, offset):
    done = consumer.commit(
        offsets=[TopicPartition(topic, n, offset) for n in range(partitions)], asynchronous=False
    )
    expect([partition.error for partition in done], [None] * partitions)


@suite.case("Commit the offsets of {} partitions", 2, 200)
def commits(broker, partitions, stack):
    _, topic = create(broker, stack, partitions)
    consumer, positions = open_consumer(broker, stack), itertools.count()
    return broker.repeat(lambda: commit(consumer, topic, partitions, next(positions)))


@suite.case("Fetch the committed offsets of {} partitions", 2, 200)
def committed(broker, partitions, stack):
    _, topic = create(broker, stack, partitions)
    commit(consumer := open_consumer(broker, stack), topic, partitions, 7)
    asked = [TopicPartition(topic, n) for n in range(partitions)]
    return broker.repeat(lambda: expect({found.offset for found in consumer.committed(asked, WAIT_S)}, {7}))


@suite.case("Describe a group with one member")
def describe_group(broker, _, stack):
    admin, topic = create(broker, stack, 6)
    send(open_producer(broker, topic), topic, 100)
    join(broker, stack, topic, group_id=(group := fresh_name()))
    return broker.repeat(lambda: expect(len(results(admin.describe_consumer_groups([group]))[0].members), 1))


@suite.case("List {} groups", 10, 500)
def list_groups(broker, size, stack):
    admin, topic = create(broker, stack)
    groups = {fresh_name() for _ in range(size)}
    requests = [[ConsumerGroupTopicPartitions(group, [TopicPartition(topic, 0, 0)])] for group in groups]
    for futures in [admin.alter_consumer_group_offsets(request) for request in requests]:
        results(futures)

    def step():
        expect(groups - {group.group_id for group in admin.list_consumer_groups().result(WAIT_S).valid}, set())

    return broker.repeat(step)


def time_sending(broker, stack, count, value, **fields):
    _, topic = create(broker, stack, 2)
    producer = open_producer(broker, topic)

    def step():
        for _ in range(count):
            producer.produce(topic, value, **fields)
        expect(producer.flush(WAIT_S), 0)

    return broker.repeat(step, count)


@suite.case("Produce with {} headers, per message", 5)
def produce_headers(broker, size, stack):
    return time_sending(broker, stack, 5_000, VALUES[0], headers={f"header-{n}": b"value" for n in range(size)})


@suite.case("Produce records of 100 KB, per message", held_out=True)
def produce_large(broker, _, stack):
    return time_sending(broker, stack, 50, b"".join(VALUES))


@suite.case("Query a partition's watermarks")
def watermarks(broker, _, stack):
    _, topic = create(broker, stack)
    send(open_producer(broker, topic), topic, 100)
    consumer = open_consumer(broker, stack)
    return broker.repeat(
        lambda: expect(consumer.get_watermark_offsets(TopicPartition(topic, 0), WAIT_S), (0, 100))
    )


@suite.case("List the start offsets of {} partitions", 24, held_out=True)
def start_offsets(broker, partitions, stack):
    admin, topic = create(broker, stack, partitions)

    def step():
        starts = admin.list_offsets({TopicPartition(topic, n): OffsetSpec.earliest() for n in range(partitions)})
        expect({start.offset for start in results(starts)}, {0})

    return broker.repeat(step)


@suite.case("Describe the cluster")
def describe_cluster(broker, _, stack):
    admin, _ = create(broker, stack)
    return broker.repeat(lambda: expect(len(admin.describe_cluster().result(WAIT_S).nodes), 1))


@suite.case("Describe a topic of {} partitions", 50, held_out=True)
def describe_topic(broker, partitions, stack):
    admin, topic = create(broker, stack, partitions)
    topics = TopicCollection([topic])
    return broker.repeat(lambda: expect(len(results(admin.describe_topics(topics))[0].partitions), partitions))


@suite.case("List a group's offsets in {} partitions", 24)
def group_offsets(broker, partitions, stack):
    admin, topic = create(broker, stack, partitions)
    commit(open_consumer(broker, stack, group_id=(group := fresh_name())), topic, partitions, 7)

    def step():
        (found,) = results(admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)]))
        expect(len(found.topic_partitions), partitions)

    return broker.repeat(step)


@suite.case("Produce with lz4 to {} partitions, per message", 24, held_out=True)
def produce_lz4(broker, partitions, stack):
    return time_producing(broker, stack, partitions, 20_000, compression_type="lz4")
