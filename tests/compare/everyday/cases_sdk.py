"""Plait's SDK and command line. The peer is the same job with pika on RabbitMQ, whose acks wait for no sync."""

import itertools
import os
import subprocess
import sys

import cases_amqp as amqp
import worker_tasks
from harness import BODY, Suite, background, expect, fresh_name, wait_until

import plait.blocking

suite = Suite()
PIKA_PUBLISH = """import sys, pika
with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", int(sys.argv[1]))) as connection:
    channel = connection.channel()
    channel.confirm_delivery()
    channel.basic_publish("", sys.argv[2], b"hello", pika.BasicProperties(delivery_mode=2), mandatory=True)
"""


def python(*arguments):
    return subprocess.run([sys.executable, *map(str, arguments)], check=True, capture_output=True).stdout


def command(broker, *arguments):
    return python("-m", "plait", *arguments, "--server", broker.address)


def connect(broker, stack):
    return stack.enter_context(plait.blocking.connect(broker.address))


def create(client, stack, kind="queue"):
    destination = getattr(client, kind)(name := fresh_name())
    stack.callback(client.delete, name)
    return destination


@suite.case("Start Python and import the client")
def imports(broker, _, stack):
    return broker.repeat(lambda: python("-c", "import plait; plait.connect" if broker.is_plait else "import pika"))


@suite.case("`plait --help`", peer=False)
def usage(broker, _, stack):
    return broker.repeat(lambda: expect(b"Usage" in python("-m", "plait", "--help"), True))


@suite.case("`plait publish` of one message")
def publish_command(broker, _, stack):
    if not broker.is_plait:
        queue = amqp.declare(amqp.open_channel(broker, stack), stack)
        return broker.repeat(lambda: python("-c", PIKA_PUBLISH, broker.port, queue))
    queue = create(connect(broker, stack), stack)
    return broker.repeat(lambda: command(broker, "publish", queue.name, "hello"))


@suite.case("`plait publish --from` a file of {:,} lines, per message", 20_000, 500_000, peer=False)
def publish_file(broker, size, stack):
    queue = create(connect(broker, stack), stack)
    (path := broker.folder / fresh_name()).write_bytes((BODY + b"\n") * size)
    result = broker.once(lambda: command(broker, "publish", queue.name, "--from", path), size)
    expect(queue.backlog().records, size)
    return result


def time_consume_command(broker, stack, kind, size):
    destination = create(connect(broker, stack), stack, kind)
    destination.publish_many([BODY] * size)
    return broker.once(lambda: expect(command(broker, "consume", destination.name).count(BODY), size), size)


@suite.case("`plait consume` of a queue of {:,}, per message", 5_000, 50_000, peer=False)
def consume_queue(broker, size, stack):
    return time_consume_command(broker, stack, "queue", size)


@suite.case("`plait consume` of a topic of {:,}, per message", 10_000, 200_000, peer=False)
def consume_topic(broker, size, stack):
    return time_consume_command(broker, stack, "topic", size)


@suite.case("`plait queue list` of {:,} queues", 10, 1_000, peer=False)
def list_queues(broker, size, stack):
    client = connect(broker, stack)
    names = {create(client, stack).name.encode() for _ in range(size)}
    return broker.repeat(lambda: expect(names - set(command(broker, "queue", "list").split()), set()))


@suite.case("Blocking client: connect, open a queue, publish and close")
def short_lived(broker, _, stack):
    if broker.is_plait:
        name = create(connect(broker, stack), stack).name
    else:
        name = amqp.declare(amqp.open_channel(broker, stack), stack)

    def with_sdk():
        with plait.blocking.connect(broker.address) as client:
            client.queue(name).publish(BODY)

    def with_pika():
        with amqp.connect(broker) as connection:
            (channel := connection.channel()).confirm_delivery()
            channel.queue_declare(name, durable=True)
            channel.basic_publish("", name, BODY, amqp.persistent(), mandatory=True)

    return broker.repeat(with_sdk if broker.is_plait else with_pika)


@suite.case("Blocking client: one confirmed publish")
def publish(broker, _, stack):
    if broker.is_plait:
        queue = create(connect(broker, stack), stack)
        return broker.repeat(lambda: queue.publish(BODY))
    name = amqp.declare(channel := amqp.open_channel(broker, stack), stack)
    channel.confirm_delivery()
    return broker.repeat(lambda: channel.basic_publish("", name, BODY, amqp.persistent(), mandatory=True))


@suite.case("Blocking client: consume with {}(), per message", "ack", "ack_soon")
def consume(broker, method, stack):
    if not broker.is_plait:
        return amqp.consume(broker, 100, stack)
    queue, count = create(connect(broker, stack), stack), 1_500 if method == "ack" else 6_000
    queue.publish_many([BODY] * count)

    def run():
        with queue.consume() as consumer:
            for message in itertools.islice(consumer, count):
                getattr(message, method)()
            consumer.flush()

    result = broker.once(run, count)
    expect(queue.backlog().records, 0)
    return result


@suite.case("Blocking client: producer.send, per message", peer=False)
def producer(broker, _, stack):
    sender = stack.enter_context(create(connect(broker, stack), stack, "topic").producer())

    def step():
        for _ in range(5_000):
            sender.send(BODY)
        sender.flush()

    return broker.repeat(step, 5_000)


def worker_client(broker, stack):
    stack.enter_context(
        background(sys.executable, "-m", "plait", "worker", "worker_tasks:app", PLAIT_SERVER=broker.address)
    )
    client = connect(broker, stack)
    expect(client.queue("double").request("1").json(), 2)
    return client


@suite.case("plait.Worker, handler and concurrency {}, per message", "sync-1", "sync-16", "async-16")
def worker(broker, name, stack):
    if not broker.is_plait:
        return amqp.consume(broker, int(name.partition("-")[2]), stack)
    queue = worker_client(broker, stack).queue(name)

    def step():
        (marks := broker.folder / fresh_name()).touch()
        queue.publish_many([str(marks)] * 500)
        wait_until(lambda: marks.stat().st_size == 500, 0.002)

    return broker.repeat(step, 500)


@suite.case("queue.request() to a plait.Worker", peer=False)
def request(broker, _, stack):
    queue = worker_client(broker, stack).queue("double")
    return broker.repeat(lambda: expect(queue.request("21").json(), 42))


def idle_task(broker, stack):
    """Return a task that no worker runs."""
    os.environ["PLAIT_SERVER"] = broker.address
    queue = create(connect(broker, stack), stack)
    return plait.Worker().task(queue=queue.name)(worker_tasks.double)


@suite.case("task.enqueue_many of {:,}, per job", 1_000, peer=False)
def enqueue_many(broker, size, stack):
    task = idle_task(broker, stack)
    return broker.repeat(lambda: expect(len(task.enqueue_many([task.prepare("1")] * size)), size), size)


@suite.case("job.info() of a waiting job", peer=False, held_out=True)
def job_info(broker, _, stack):
    job = idle_task(broker, stack).enqueue("1")
    return broker.repeat(lambda: expect(job.info().status, "waiting"))


@suite.case("task.enqueue with a new unique key", peer=False)
def enqueue_unique(broker, _, stack):
    task = idle_task(broker, stack)
    return broker.repeat(lambda: task.using(unique=fresh_name()).enqueue("1"))


@suite.case("Enqueue a delayed job and cancel it", peer=False, held_out=True)
def cancel_job(broker, _, stack):
    task = idle_task(broker, stack).using(delay_s=3_600)
    return broker.repeat(lambda: expect(task.enqueue("1").cancel().status, "cancelled"))


@suite.case("plait.Worker, an ordered subscription with {:,} keys, per message", 20, peer=False)
@suite.case("plait.Worker, an ordered subscription with {:,} keys, per message", 5_000, peer=False, held_out=True)
def ordered(broker, keys, stack):
    topic = worker_client(broker, stack).topic("events")

    def step():
        (marks := broker.folder / fresh_name()).touch()
        topic.publish_many([plait.Message(str(marks), key=str(n * 7_919 % keys)) for n in range(500)])
        wait_until(lambda: marks.stat().st_size == 500, 0.002)

    return broker.repeat(step, 500)
