"""AMQP 0-9-1, through pika and Celery."""

import contextlib
import itertools
import json
import sys

import pika
from harness import BODY, HOST, Suite, background, expect, fresh_name, http_get, wait_until

suite = Suite()
secured = Suite()


def persistent(**properties):
    return pika.BasicProperties(delivery_mode=2, **properties)


def connect(broker):
    credentials = pika.PlainCredentials(*broker.login)
    return pika.BlockingConnection(pika.ConnectionParameters(HOST, broker.port, credentials=credentials))


def open_channel(broker, stack):
    return stack.enter_context(connect(broker)).channel()


def declare(channel, stack, arguments=None):
    queue = channel.queue_declare(fresh_name(), durable=True, arguments=arguments).method.queue
    stack.callback(channel.queue_delete, queue)
    return queue


def declare_exchange(channel, stack, kind):
    channel.exchange_declare(exchange := fresh_name(), kind, durable=True)
    stack.callback(channel.exchange_delete, exchange)
    return exchange


def depth(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def fill(channel, queue, count, properties=lambda n: persistent(), route=None):
    """Publish without confirms, and wait until the queue has the messages."""
    total = depth(channel, queue) + count
    for n in range(count):
        channel.basic_publish(*(route(n) if route else ("", queue)), BODY, properties(n))
    wait_until(lambda: depth(channel, queue) == total, 0.002)


def drain(channel, queue, count, prefetch=None):
    """Consume with an ack for each message, or with no-ack if there is no prefetch."""
    channel.basic_qos(prefetch_count=prefetch or 0)
    for method, _, body in itertools.islice(channel.consume(queue, auto_ack=not prefetch), count):
        expect(body, BODY)
        if prefetch:
            channel.basic_ack(method.delivery_tag)
    channel.cancel()


@suite.case("Open and close a connection")
@secured.case("Open and close a connection, with a password")
def connection(broker, _, stack):
    return broker.repeat(lambda: connect(broker).close())


@suite.case("Open and close a channel")
def channels(broker, _, stack):
    opened = stack.enter_context(connect(broker))
    return broker.repeat(lambda: opened.channel().close())


@suite.case("Declare an existing queue, passive")
def passive_declare(broker, _, stack):
    queue = declare(channel := open_channel(broker, stack), stack)
    fill(channel, queue, 10)
    return broker.repeat(lambda: expect(depth(channel, queue), 10))


@suite.case("Declare an existing exchange, queue and binding")
def redeclare(broker, _, stack):
    queue = declare(channel := open_channel(broker, stack), stack)
    exchange = declare_exchange(channel, stack, "direct")

    def step():
        channel.exchange_declare(exchange, "direct", durable=True)
        channel.queue_declare(queue, durable=True)
        channel.queue_bind(queue, exchange, "key")

    return broker.repeat(step)


@suite.case("Start and cancel a consumer")
def consume_and_cancel(broker, _, stack):
    queue = declare(channel := open_channel(broker, stack), stack)
    return broker.repeat(lambda: channel.basic_cancel(channel.basic_consume(queue, print)))


@suite.case("basic.get on an empty queue")
def get_nothing(broker, _, stack):
    queue = declare(channel := open_channel(broker, stack), stack)
    return broker.repeat(lambda: expect(channel.basic_get(queue)[0], None))


@suite.case("basic.get and ack, {} queue", "classic", "quorum")
def get(broker, kind, stack):
    queue = declare(channel := open_channel(broker, stack), stack, {"x-queue-type": kind})
    fill(channel, queue, size := 3_000)

    def step():
        method, _, body = channel.basic_get(queue)
        expect(body, BODY)
        channel.basic_ack(method.delivery_tag)

    return broker.repeat(step, calls_max=size)


@suite.case("Consume and ack a backlog, prefetch {}, per message", 1, 4, 100)
def consume(broker, prefetch, stack, kind="classic"):
    queue = declare(channel := open_channel(broker, stack), stack, {"x-queue-type": kind})
    fill(channel, queue, count := min(1_000 * prefetch, 5_000))
    return broker.once(lambda: drain(channel, queue, count, prefetch), count)


@suite.case("Consume and ack a backlog, prefetch 1, quorum queue, per message")
def consume_quorum(broker, _, stack):
    return consume(broker, 1, stack, "quorum")


@suite.case("Drain a backlog of {:,} with no-ack, per message", 20_000)
def no_ack(broker, size, stack):
    queue = declare(channel := open_channel(broker, stack), stack)
    fill(channel, queue, size)
    return broker.once(lambda: drain(channel, queue, size), size)


@suite.case("nack with requeue, prefetch {}, per message", 1, 100)
def nack(broker, prefetch, stack):
    queue = declare(channel := open_channel(broker, stack), stack)
    fill(channel, queue, 1_000)
    channel.basic_qos(prefetch_count=prefetch)
    deliveries = channel.consume(queue)
    stack.callback(channel.cancel)

    def step():
        method, _, body = next(deliveries)
        expect(body, BODY)
        channel.basic_nack(method.delivery_tag)

    return broker.repeat(step)


@suite.case("Publish without confirms, {} headers, per message", 0, 50)
def publish(broker, size, stack):
    queue = declare(channel := open_channel(broker, stack), stack)
    properties = persistent(headers={f"header-{n}": n if n % 2 else "text" for n in range(size)} or None)
    return broker.repeat(lambda: fill(channel, queue, 1_000, lambda n: properties), 1_000)


@suite.case("Publish without confirms to {} queues in turn, per message", 5, 500)
def many_queues(broker, size, stack):
    channel = open_channel(broker, stack)
    queues = [declare(channel, stack) for _ in range(size)]
    totals = itertools.count(each := 1_000 // size, each)

    def step():
        for queue in queues * each:
            channel.basic_publish("", queue, BODY, persistent())
        total = next(totals)
        wait_until(lambda: depth(channel, queues[-1]) == total, 0.002)

    return broker.repeat(step, 1_000)


@suite.case("Publish a transient message and receive it, among {:,} consumers", 1, 1_000)
def transient_latency(broker, size, stack):
    queue, bodies = declare(channel := open_channel(broker, stack), stack), []
    channel.basic_qos(prefetch_count=1)

    def on_message(_, method, properties, body):
        bodies.append(body)
        channel.basic_ack(method.delivery_tag)

    for _ in range(size):
        channel.basic_consume(queue, on_message)

    def step():
        channel.basic_publish("", queue, BODY)
        while not bodies:
            channel.connection.process_data_events(None)
        expect(bodies.pop(), BODY)

    return broker.repeat(step)


@suite.case("tx.commit of {} messages", 1, 100)
def transaction(broker, size, stack):
    queue = declare(channel := open_channel(broker, stack), stack)
    channel.tx_select()
    commits = itertools.count(1)

    def step():
        for _ in range(size):
            channel.basic_publish("", queue, BODY, persistent())
        channel.tx_commit()
        next(commits)

    result = broker.repeat(step)
    expect(depth(channel, queue), (next(commits) - 1) * size)
    return result


@suite.case("Publish to a topic exchange with {:,} bindings, per message", 10, 1_000)
def topic_exchange(broker, size, stack):
    queue = declare(channel := open_channel(broker, stack), stack)
    exchange, serial = declare_exchange(channel, stack, "topic"), itertools.count()
    for n in range(size):
        channel.queue_bind(queue, exchange, f"*.user{n}.#")

    def route(n):
        return exchange, f"eu.user{n % size}.order.{next(serial)}"

    return broker.repeat(lambda: fill(channel, queue, 500, route=route), 500)


@suite.case("Publish to a headers exchange with {:,} bindings, per message", 10, 1_000)
def headers_exchange(broker, size, stack):
    queue = declare(channel := open_channel(broker, stack), stack)
    exchange = declare_exchange(channel, stack, "headers")
    for n in range(size):
        channel.queue_bind(queue, exchange, "", {"x-match": "all", "kind": "order", "user": f"u{n}"})

    def properties(n):
        return persistent(headers={"kind": "order", "user": f"u{n % size}"})

    return broker.repeat(lambda: fill(channel, queue, 200, properties, lambda n: (exchange, "")), 200)


@suite.case("Bind, publish and unbind, beside {:,} topic bindings", 1_000)
def bind(broker, size, stack):
    queue = declare(channel := open_channel(broker, stack), stack)
    exchange = declare_exchange(channel, stack, "topic")
    for n in range(size):
        channel.queue_bind(queue, exchange, f"*.user{n}.#")
    channel.confirm_delivery()

    def step():
        channel.queue_bind(queue, exchange, "news.*")
        channel.basic_publish(exchange, "news.today", BODY, mandatory=True)
        channel.queue_unbind(queue, exchange, "news.*")

    return broker.repeat(step)


@suite.case("Publish and then consume {:,} with 10 priorities, per message", 1_000, 10_000)
def priorities(broker, size, stack):
    queue = declare(channel := open_channel(broker, stack), stack, {"x-max-priority": 9})

    def run():
        fill(channel, queue, size, lambda n: persistent(priority=n * 7 % 10))
        drain(channel, queue, size, prefetch=100)

    return broker.once(run, size)


def dead_lettering(channel, stack, **arguments):
    dead = declare(channel, stack)
    return declare(
        channel, stack, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead} | arguments
    ), dead


@suite.case("Expire {:,} messages by their own TTL into a dead-letter queue, per message", 1_000, 10_000)
def expiry(broker, size, stack):
    queue, dead = dead_lettering(channel := open_channel(broker, stack), stack)
    properties = persistent(expiration="20")
    return broker.once(lambda: fill(channel, dead, size, lambda n: properties, lambda n: ("", queue)), size)


@suite.case("Publish to a full queue with x-max-length {:,}, per message", 1_000)
def drop_head(broker, size, stack):
    queue = declare(channel := open_channel(broker, stack), stack, {"x-max-length": size})
    fill(channel, queue, size)

    def step():
        for _ in range(1_000):
            channel.basic_publish("", queue, BODY, persistent())
        wait_until(lambda: depth(channel, queue) == size, 0.002)

    return broker.repeat(step, 1_000)


@suite.case("Purge {:,} messages", 10_000)
def purge(broker, size, stack):
    queue = declare(channel := open_channel(broker, stack), stack)
    fill(channel, queue, size)
    return broker.once(lambda: expect(channel.queue_purge(queue).method.message_count, size), 1)


def celery_worker(broker, stack):
    import celery_tasks

    url = f"amqp://guest:guest@{broker.address}//"
    stack.enter_context(
        background(
            sys.executable,
            "-m",
            "celery",
            "-A",
            "celery_tasks",
            "worker",
            "--concurrency=2",
            "--without-mingle",
            CELERY_BROKER_URL=url,
        )
    )
    app = stack.enter_context(celery_tasks.application(url))
    stack.callback(app.backend.result_consumer.stop)
    expect(app.tasks["double"].delay(1).get(), 2)
    return app


@suite.case("Celery: delay() to a worker with 2 processes, per message")
def celery_throughput(broker, _, stack):
    mark = celery_worker(broker, stack).tasks["mark"]

    def step():
        (marks := broker.folder / fresh_name()).touch()
        for _ in range(300):
            mark.delay(str(marks))
        wait_until(lambda: marks.stat().st_size == 300, 0.002)

    return broker.repeat(step, 300)


@suite.case("Celery: delay().get() with the rpc backend")
def celery_result(broker, _, stack):
    double = celery_worker(broker, stack).tasks["double"]
    return broker.repeat(lambda: expect(double.delay(21).get(), 42))


@suite.case("Management API: list {:,} queues", 10, 500, peer=False)
def management_list(broker, size, stack):
    channel = open_channel(broker, stack)
    queues = {declare(channel, stack) for _ in range(size)}
    login = {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q="}  # guest:guest

    def step():
        listed = json.loads(http_get(broker.plait_ports["rabbitmq-api"], "/api/queues", login))
        expect(queues - {queue["name"] for queue in listed}, set())

    return broker.repeat(step)


def confirming(broker, stack):
    channel = open_channel(broker, stack)
    channel.confirm_delivery()
    return channel


@suite.case("Publish 64 KiB and wait for the confirm")
def publish_large(broker, _, stack):
    queue, body = declare(channel := confirming(broker, stack), stack), BODY * 655
    return broker.repeat(lambda: channel.basic_publish("", queue, body, persistent(), mandatory=True))


@suite.case("Publish an unroutable mandatory message", held_out=True)
def unroutable(broker, _, stack):
    exchange = declare_exchange(channel := confirming(broker, stack), stack, "direct")

    def step():
        with contextlib.suppress(pika.exceptions.UnroutableError):
            channel.basic_publish(exchange, "nowhere", BODY, persistent(), mandatory=True)
            raise AssertionError("it was not returned")

    return broker.repeat(step)


@suite.case("Declare and delete a durable queue")
def short_lived_queue(broker, _, stack):
    channel = open_channel(broker, stack)
    return broker.repeat(
        lambda: channel.queue_delete(channel.queue_declare(fresh_name(), durable=True).method.queue)
    )


@suite.case("Open a channel, publish with a confirm and close", held_out=True)
def channel_per_publish(broker, _, stack):
    queue = declare(channel := open_channel(broker, stack), stack)

    def step():
        with channel.connection.channel() as own:
            own.confirm_delivery()
            own.basic_publish("", queue, BODY, persistent(), mandatory=True)

    return broker.repeat(step)


@suite.case("Publish to a fanout of {} queues and wait for the confirm", 20)
def fanout(broker, size, stack):
    exchange = declare_exchange(channel := confirming(broker, stack), stack, "fanout")
    for _ in range(size):
        channel.queue_bind(declare(channel, stack), exchange)
    return broker.repeat(lambda: channel.basic_publish(exchange, "", BODY, persistent(), mandatory=True))


@suite.case("Consume a backlog, with one ack for {} messages, per message", 50, held_out=True)
def multiple_ack(broker, size, stack):
    queue = declare(channel := open_channel(broker, stack), stack)
    fill(channel, queue, count := 5_000)
    channel.basic_qos(prefetch_count=2 * size)

    def run():
        for method, _, body in itertools.islice(channel.consume(queue), count):
            expect(body, BODY)
            if method.delivery_tag % size == 0:
                channel.basic_ack(method.delivery_tag, multiple=True)
        channel.cancel()

    return broker.once(run, count)


@suite.case("Reject {:,} messages into a dead-letter queue, per message", 2_000)
def reject(broker, size, stack):
    queue, dead = dead_lettering(channel := open_channel(broker, stack), stack)
    fill(channel, queue, size)
    channel.basic_qos(prefetch_count=100)

    def run():
        for method, _, _ in itertools.islice(channel.consume(queue), size):
            channel.basic_reject(method.delivery_tag, requeue=False)
        channel.cancel()
        wait_until(lambda: depth(channel, dead) == size, 0.002)

    return broker.once(run, size)


@suite.case("Publish through two bound exchanges, per message", held_out=True)
def exchange_to_exchange(broker, _, stack):
    queue = declare(channel := open_channel(broker, stack), stack)
    outer, inner = declare_exchange(channel, stack, "topic"), declare_exchange(channel, stack, "fanout")
    channel.exchange_bind(inner, outer, "orders.#")
    channel.queue_bind(queue, inner)
    return broker.repeat(lambda: fill(channel, queue, 500, route=lambda n: (outer, f"orders.{n}")), 500)
