"""Moves from a real RabbitMQ and back."""

import os
import signal
import subprocess
import time
from contextlib import closing, contextmanager, suppress
from itertools import count, pairwise

import amqp
import pika
import pytest

from plait.mirror.amqp.link import PREFETCH_MAX
from tests.compare import brokers, install
from tests.compare.mirror import peak_mib
from tests.compare.processes import Processes
from tests.mirror.harness import WAIT_S, Operator, until, working

pytestmark = [pytest.mark.verify, pytest.mark.filterwarnings("ignore::DeprecationWarning")]

QUORUM = {"x-queue-type": "quorum"}
STREAM = {"x-queue-type": "stream"}
CONSUMER_PREFETCH = 100
OUTAGE = (pika.exceptions.AMQPError, OSError)


class Rabbit:
    def __init__(self, address):
        self.address = address

    @contextmanager
    def channel(self):
        with pika.BlockingConnection(pika.URLParameters(f"amqp://{self.address}/")) as connection:
            yield connection.channel()

    def declare(self, name, arguments):
        with self.channel() as channel:
            channel.queue_declare(name, durable=True, arguments=arguments)

    def send(self, key, bodies, exchange="", **properties):
        with self.channel() as channel:
            channel.tx_select()
            for body in bodies:
                channel.basic_publish(
                    exchange, key, str(body), pika.BasicProperties(delivery_mode=2, **properties)
                )
            channel.tx_commit()

    def count(self, name):
        with suppress(*OUTAGE), self.channel() as channel:
            return channel.queue_declare(name, passive=True).method.message_count
        return 0

    def take(self, name, arguments=None):
        found = []
        with self.channel() as channel:
            channel.basic_qos(prefetch_count=1_000)
            for method, properties, body in channel.consume(name, arguments=arguments, inactivity_timeout=2):
                if method is None:
                    break
                found.append((method, properties, body))
                channel.basic_ack(method.delivery_tag)
        return found

    def numbers(self, name):
        return [int(body) for _, _, body in self.take(name)]

    def stream(self, name):
        return [
            (properties.headers, body) for _, properties, body in self.take(name, {"x-stream-offset": "first"})
        ]


@pytest.fixture(scope="module")
def source_arguments(peer):
    (port,) = brokers.free_ports(1)
    settings = f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {port}\nmax_message_size = 50000000\n"
    settings += "collect_statistics_interval = 500\n"
    cluster = brokers.rabbitmq(peer, 1, settings, plugins="rabbitmq_management")
    brokers.wait_for_ports(peer, [port])
    return [f"amqp://127.0.0.1:{cluster.ports['amqp']}", "--management", f"http://127.0.0.1:{port}"]


@pytest.fixture
def old(source_arguments):
    return Rabbit(source_arguments[0].removeprefix("amqp://"))


@pytest.fixture
def new(plait):
    return Rabbit(plait.address("amqp"))


def test_running_clients_move_in_and_back_through_kills(operator, old, new, peer, plait, name):
    stream = f"{name}-stream"
    old.declare(name, QUORUM)
    old.declare(stream, STREAM)
    with old.channel() as channel:
        channel.exchange_declare(name, "fanout", durable=True)
        channel.queue_bind(name, name)
        channel.queue_bind(stream, name)
    confirmed, received, numbers = [], [], count()

    def produce(broker, stop):
        while not stop.wait(0.01):
            batch = [next(numbers) for _ in range(20)]
            with suppress(*OUTAGE):
                broker.send("key", batch, name)
                confirmed.extend(batch)

    def consume(broker, stop):
        while not stop.wait(0.1):
            with suppress(*OUTAGE), broker.channel() as channel:
                channel.basic_qos(prefetch_count=CONSUMER_PREFETCH)
                for method, _, body in channel.consume(name, inactivity_timeout=0.1):
                    if method is not None:
                        received.append(int(body))
                        channel.basic_ack(method.delivery_tag)
                    elif stop.is_set():
                        break

    for direction, source, target in (("from", old, new), ("to", new, old)):
        with working(consume, target):
            with working(produce, source):
                operator.start(direction)
                operator.kill_each(received.__len__, plait, peer)
                assert "still written to" in operator.refusal()
            operator.catch_up()
            operator.finish()
            until(lambda: confirmed[-1] in received)
        operator.mirror("verify")
        assert new.stream(stream) == old.stream(stream)
    assert set(confirmed) <= set(received)
    assert list(dict.fromkeys(received)) == sorted(set(received))
    ranks = {number: rank for rank, number in enumerate(dict.fromkeys(received))}
    steps_back = [ranks[before] - ranks[after] for before, after in pairwise(received)]
    assert max(steps_back) < PREFETCH_MAX


@pytest.mark.parametrize("arguments", [QUORUM, {"x-max-priority": 5, "x-message-ttl": 10**7}, STREAM])
def test_once_moves_a_whole_backlog_without_the_management_api(operator, old, new, name, arguments):
    old.declare(name, arguments)
    old.send(name, range(2_500))
    operator.arguments[1:] = ["--only", name]
    planned = operator.dry_run()[name]
    assert (planned["source"], planned["messages"]) == ("read" if arguments is STREAM else "emptied", 2_500)
    operator.mirror("from", "--once")
    new.declare(name, arguments)
    if arguments is STREAM:
        assert len(new.stream(name)) == len(old.stream(name)) == 2_500
    else:
        assert (new.numbers(name), old.count(name)) == (list(range(2_500)), 0)


def test_properties_and_routes_arrive_unchanged(operator, old, new, name):
    """This client, unlike pika, keeps floats."""
    headers = {"f": 1.5, "n": 2**40, "list": [True, {"a": None}], "CC": [f"{name}-cc"]}
    properties = {
        "application_headers": headers,
        "expiration": "900000",
        "user_id": "guest",
        "timestamp": 5,
        "priority": 3,
    }
    old.declare(name, {})
    old.declare(f"{name}-cc", {})
    with amqp.Connection(old.address, confirm_publish=True) as connection:
        channel = connection.channel()
        channel.queue_bind(name, "amq.topic", f"{name}.#")
        for _ in range(2):
            channel.basic_publish(amqp.Message(b"\xff", **properties), "amq.topic", f"{name}.eu")
    operator.mirror("from", "--once")
    with amqp.Connection(new.address) as connection:
        message = connection.channel().basic_get(name, no_ack=True)
    assert (message.body, message.properties) == (b"\xff", properties)
    assert (message.delivery_info["exchange"], message.delivery_info["routing_key"]) == ("amq.topic", f"{name}.eu")
    operator.mirror("to", "--once")
    with amqp.Connection(old.address) as connection:
        returned = connection.channel().basic_get(name, no_ack=True)
    assert returned.headers == headers | {"x-original-exchange": "amq.topic"}
    assert returned.delivery_info["routing_key"] == f"{name}.eu"
    assert old.count(f"{name}-cc") == 0


def test_known_age_shortens_the_ttl_and_dead_letters_have_a_route(operator, old, new, name):
    dead = f"dead-{name}"
    old.declare(dead, {})
    old.declare(name, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead})
    now_ms = round(time.time() * 1_000)
    for number, arrived_ms in enumerate((now_ms - 585_000, 1, now_ms + 10**9)):
        old.send(name, [number], expiration="600000", headers={"timestamp_in_ms": arrived_ms})
    operator.mirror("from", "--once")
    until(lambda: new.count(dead))
    assert (new.numbers(dead), new.numbers(name)) == ([0], [1, 2])


@pytest.mark.parametrize("direction", ["from", "to"])
def test_full_target_loses_and_reorders_nothing(operator, old, new, name, direction):
    source, target = (old, new) if direction == "from" else (new, old)
    for broker, numbers in ((target, range(8)), (source, range(8, 18))):
        broker.declare(name, {"x-max-length": 10, "x-overflow": "reject-publish"})
        broker.send(name, numbers)
    operator.start(direction)
    operator.until(lambda: target.count(name) == 10)
    assert "lags by 8" in operator.refusal()
    assert "still mirrored" in operator.mirror("to" if direction == "from" else "from", code=1)
    first = target.numbers(name)
    operator.finish()
    assert first + target.numbers(name) == list(range(18))


def test_oversized_message_stays_and_restarts_do_not_use_up_its_deliveries(operator, old, new, name):
    old.declare(name, QUORUM | {"x-delivery-limit": 1})
    old.send(name, [1, "x" * 20_000_000, 2])
    for _ in range(3):
        assert "--max-record-bytes" in operator.mirror("from", code=1)
    assert (new.numbers(name), old.count(name)) == ([1], 2)


@pytest.mark.parametrize("direction", ["from", "to"])
def test_deleted_target_loses_nothing_more(operator, old, new, name, direction):
    source, target = (old, new) if direction == "from" else (new, old)
    source.declare(name, QUORUM)
    mirror = operator.start(direction)
    operator.catch_up()
    with target.channel() as channel:
        channel.queue_delete(name)
    source.send(name, range(5))
    assert mirror.wait(WAIT_S) == 1
    assert source.numbers(name) == list(range(5))


def test_temporary_queues_and_plait_itself_are_left_alone(operator, old, new, name):
    with old.channel() as channel:
        channel.queue_declare(name, durable=True, auto_delete=True)
    old.send(name, [1])
    assert "skipping" in operator.mirror("from", "--once")
    assert old.count(name) == 1
    assert "is this Plait cluster" in operator.run("mirror", "from", f"amqp://{new.address}", code=1)


def test_retry_that_returns_is_still_routed_when_it_expires(operator, old, new, name):
    retry = f"{name}-retry"
    old.declare(name, {})
    old.declare(retry, {"x-dead-letter-exchange": "amq.direct", "x-message-ttl": 8_000})
    with old.channel() as channel:
        channel.queue_bind(name, "amq.direct", "job")
        channel.queue_bind(retry, "amq.topic", "job")
    operator.mirror("from", "--once")
    new.send("job", range(5), "amq.topic")
    operator.mirror("to", "--once")
    until(lambda: old.count(name) == 5)


def test_messages_that_a_client_holds_are_not_left_behind(operator, old, new, name):
    old.declare(name, {})
    old.send(name, range(3))
    with old.channel() as channel:
        channel.basic_get(name)
        operator.start("from")
        operator.catch_up()
        operator.until(lambda: "holds unacknowledged" in operator.mirror("verify", code=None))  # statistics lag
        assert "holds unacknowledged" in operator.refusal()
    operator.finish()
    assert new.numbers(name) == [1, 2, 0]


def test_large_backlog_of_large_messages_needs_little_memory(operator, old, new, name):
    old.declare(name, {})
    mirror = operator.start("from")
    operator.catch_up()
    old.send(name, ["x" * 2_000_000] * 200)
    operator.until(lambda: new.count(name) == 200)
    assert peak_mib(mirror.pid) < 300


def test_finish_while_a_node_of_rabbitmq_stays_down(tmp_path, plait, new, name):
    (port,) = brokers.free_ports(1)
    with Processes(tmp_path / "rabbitmq") as processes:
        settings = f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {port}\n"
        nodes = brokers.rabbitmq(processes, 3, settings, plugins="rabbitmq_management_agent").members
        plugins = install.rabbitmq() / "lib/rabbitmq/sbin/rabbitmq-plugins"
        subprocess.run([plugins, "enable", "rabbitmq_management"], env=nodes[1].variables, check=True)
        old = Rabbit(nodes[1].address("amqp"))
        old.declare(name, QUORUM)
        url = "amqp://" + ",".join(node.address("amqp") for node in nodes)
        with closing(Operator(tmp_path, plait, url, name, "--management", f"http://127.0.0.1:{port}")) as operator:
            operator.start("from")
            operator.catch_up()
            os.killpg(nodes[0].pid, signal.SIGKILL)
            old.send(name, range(100))
            operator.until(lambda: new.count(name) == 100)
            with old.channel() as channel:
                channel.basic_consume(name, print)
                assert "consumer" in operator.refusal()
            until(lambda: "finished 1" in operator.run("mirror", "finish", name, code=None), operator.log)
    assert new.numbers(name) == list(range(100))
