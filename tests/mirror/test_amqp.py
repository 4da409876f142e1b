"""Moves from a real RabbitMQ and back."""

import json
import os
import re
import signal
import subprocess
import time
from base64 import b64encode
from contextlib import closing, contextmanager, suppress
from decimal import Decimal
from itertools import count, pairwise
from urllib.request import Request, urlopen

import amqp
import pika
import pytest

from plait.blocking import connect
from plait.tools.mirror.amqp.link import PREFETCH_MAX
from tests.compare import brokers, install
from tests.compare.mirror import peak_mib
from tests.compare.processes import Processes
from tests.mirror.harness import WAIT_S, Operator, running_plait, until, working
from tests.mirror.test_sqs import Sqs

pytestmark = [pytest.mark.verify, pytest.mark.filterwarnings("ignore::DeprecationWarning")]

QUORUM = {"x-queue-type": "quorum"}
STREAM = {"x-queue-type": "stream"}
CONSUMER_PREFETCH = 100
OUTAGE = (pika.exceptions.AMQPError, OSError)


class Rabbit:
    def __init__(self, address, virtual_host=""):
        self.address = address
        self._virtual_host = virtual_host

    @contextmanager
    def channel(self):
        with pika.BlockingConnection(
            pika.URLParameters(f"amqp://{self.address}/{self._virtual_host}")
        ) as connection:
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

    def count_consumers(self, name):
        with self.channel() as channel:
            return channel.queue_declare(name, passive=True).method.consumer_count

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


def management(operator, path, body=None, method=None):
    headers = {"Authorization": "Basic " + b64encode(b"guest:guest").decode(), "Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    request = Request(
        f"{operator.arguments[-1]}/api/{path}", data, headers, method=method or ("PUT" if body else "GET")
    )
    with urlopen(request) as response:
        return json.loads(response.read() or "null")


@pytest.fixture(scope="module")
def source_arguments(peer):
    (port,) = brokers.free_ports(1)
    settings = f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {port}\nmax_message_size = 50000000\n"
    settings += "collect_statistics_interval = 500\n"
    cluster = brokers.rabbitmq(peer, 1, settings, plugins="rabbitmq_management,rabbitmq_consistent_hash_exchange")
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
    planned = operator.dry_run(code=1)[name]
    assert (planned["source"], planned["messages"]) == (
        ("refused", None) if arguments is STREAM else ("emptied", 2_500)
    )
    cause = "serves the stream protocol" if arguments is STREAM else "held messages cannot be counted"
    assert cause in operator.mirror("from", "--once", code=1)
    operator.mirror("from", "--once", "--force")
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


def test_an_earlier_publishs_timestamp_does_not_shorten_the_ttl(operator, old, new, name):
    dead = f"dead-{name}"
    old.declare(dead, {})
    old.declare(name, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead})
    old.send(name, [0], expiration="15000")
    old.send(name, [1], expiration="600000", headers={"timestamp_in_ms": round(time.time() * 1_000) - 590_000})
    operator.mirror("from", "--once")
    until(lambda: new.count(dead))
    assert (new.numbers(dead), new.numbers(name)) == ([0], [1])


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
    old.declare(name, QUORUM | {"x-delivery-limit": 3})
    old.send(name, [1, "x" * 20_000_000, 2])
    for _ in range(5):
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


def test_a_queue_whose_copy_was_deleted_holds_up_the_finish(operator, old, new, name):
    for each in (name, f"{name}-other"):
        old.declare(each, {})
    operator.start("from")
    operator.catch_up()
    with new.channel() as channel:
        channel.queue_delete(name)
    operator.until(lambda: "deleted in Plait" in operator.log())
    old.send(name, range(5))
    assert "deleted in Plait" in operator.refusal()
    with old.channel() as channel:
        channel.queue_delete(name)
    operator.finish()


@pytest.mark.parametrize("moves_meanwhile", [False, True])
def test_a_policy_that_changes_during_the_move_holds_up_the_finish(operator, old, new, name, moves_meanwhile):
    def set_ttl(ttl_ms):
        policy = {"pattern": f"^{name}$", "definition": {"message-ttl": ttl_ms}}
        management(operator, f"policies/{name}/{name}", policy)

    management(operator, f"vhosts/{name}", {"description": ""})
    old, new = Rabbit(old.address, name), Rabbit(new.address, name)
    operator.arguments[0] += f"/{name}"
    operator.environment["PLAIT_NAMESPACE"] = name
    old.declare(name, {})
    old.declare(f"{name}-other", {})
    set_ttl(3_600_000)
    operator.start("from")
    operator.catch_up()
    numbers = count()

    def produce(stop):
        while moves_meanwhile and not stop.wait(0.05):
            old.send(name, [next(numbers)])

    with working(produce):
        if moves_meanwhile:
            operator.until_growth(lambda: new.count(name))
        set_ttl(7_200_000)
        operator.until(lambda: not moves_meanwhile or "moved around a change of its settings" in operator.log())
    assert "keeps a message for only 3,600 s" in operator.refusal()
    assert "keeps a message for only 3,600 s" in operator.mirror("verify", code=1)


def test_messages_that_moved_seconds_before_a_change_is_seen_are_counted(operator, old, new, name):
    for broker in (old, new):
        broker.declare(f"{name}-work", {})
        broker.declare(name, {"x-message-ttl": 600_000, "x-dead-letter-exchange": "amq.fanout"})
        with broker.channel() as channel:
            channel.queue_bind(f"{name}-work", "amq.fanout")
    operator.start("to")
    operator.catch_up()
    new.declare(f"{name}-marker", {})
    operator.until(lambda: f"created {name}-marker" in operator.log())  # so the settings were read just now
    with old.channel() as channel:
        channel.queue_unbind(f"{name}-work", "amq.fanout")
    new.send(name, range(5))
    operator.until(lambda: "5 messages moved around a change" in operator.log() or "waits" in operator.log())
    assert ("5 messages moved" in operator.log()) == (old.count(name) == 5)
    with new.channel() as channel:
        channel.queue_unbind(f"{name}-work", "amq.fanout")


def test_the_way_back_keeps_an_applications_original_exchange(operator, old, new, name):
    new.declare(name, {})
    with new.channel() as channel:
        channel.exchange_declare(name)
        channel.queue_bind(name, name, name)
    new.send(name, [1], name, headers={"x-original-exchange": "spring"})
    operator.mirror("to", "--once")
    with old.channel() as channel:
        assert channel.basic_get(name, auto_ack=True)[1].headers == {"x-original-exchange": "spring"}


def test_a_transient_message_goes_back_to_a_classic_queue_as_persistent(operator, old, new, name):
    old.declare(name, {})
    new.declare(name, QUORUM)
    with new.channel() as channel:
        channel.confirm_delivery()
        channel.basic_publish("", name, "job", pika.BasicProperties(message_id="1"))
    operator.mirror("to", "--once")
    assert [(each.delivery_mode, each.message_id) for _, each, _ in old.take(name)] == [(2, "1")]


def test_a_stream_that_ends_with_a_stored_offset_is_not_taken_for_a_lagging_replica(tmp_path, plait, new, name):
    with three_rabbitmq_nodes(tmp_path) as (nodes, api):
        old = Rabbit(nodes[1].address("amqp"))
        old.declare(name, STREAM)
        old.send(name, range(3))
        expression = f"""
            {{ok, Stream}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"{name}">>)),
            osiris:write_tracking(amqqueue:get_pid(Stream), <<"reader">>, {{offset, 2}}).
        """
        control = install.rabbitmq() / "lib/rabbitmq/sbin/rabbitmqctl"
        subprocess.run([control, "eval", expression], env=nodes[1].variables, check=True)
        with closing(Operator(tmp_path, plait, f"amqp://{old.address}", name, "--management", api)) as operator:
            until(lambda: [each.get("messages") for each in management(operator, "queues")] == [4])
            operator.mirror("from", "--once")
            operator.mirror("verify")
    assert len(new.stream(name)) == 3


def test_a_delivery_limit_that_one_stop_would_use_up_is_refused(operator, old, name):
    old.declare(name, QUORUM | {"x-delivery-limit": 0})
    old.send(name, range(3))
    assert "delivery limit of 0" in operator.mirror("from", "--once", code=1)
    assert old.count(name) == 3


def test_a_refused_login_says_what_to_check(operator, old):
    operator.arguments[0] = f"amqp://guest:mistyped@{old.address}"
    printed = operator.mirror("from", "--once", code=1)
    assert "refused the login; check the user and the password" in printed


def test_the_dry_run_finds_a_queue_that_the_user_may_not_read(operator, old, name):
    for each in (name, f"{name}-secret"):
        old.declare(each, QUORUM)
        old.send(each, [1])
    management(operator, f"users/{name}", {"password": "secret", "tags": "management"})
    management(operator, f"permissions/%2F/{name}", {"configure": ".*", "write": ".*", "read": f"^{name}$"})
    operator.arguments[0] = f"amqp://{name}:secret@{old.address}"
    planned = operator.dry_run(code=1)
    assert [planned[each]["source"] for each in (name, f"{name}-secret")] == ["emptied", "refused"]
    with old.channel() as channel:
        assert not channel.basic_get(name)[0].redelivered


def test_the_way_back_follows_a_stream_across_segments(operator, old, new, name):
    """RabbitMQ skips an offset at the start of each segment."""
    arguments = {"x-queue-type": "stream", "x-stream-max-segment-size-bytes": 2_000}
    old.declare(name, arguments)
    old.send(name, range(10))
    operator.mirror("from", "--once")
    operator.start("to")
    for first in range(10, 310, 60):
        new.send(name, range(first, first + 60))
        operator.catch_up()
    operator.finish()
    new.send(name, range(310, 400))
    operator.mirror("to", "--once")
    operator.mirror("verify")
    assert [int(body) for _, body in old.stream(name)] == list(range(400))
    last_headers, _ = old.stream(name)[-1]
    assert last_headers["x-stream-offset"] > 399, "RabbitMQ has skipped no offset"


def test_temporary_queues_and_plait_itself_are_left_alone(operator, old, new, name):
    with old.channel() as channel:
        channel.queue_declare(name, durable=True, auto_delete=True)
    old.send(name, [1])
    assert "1 message is not copied yet: it is temporary" in operator.mirror("from", "--once", code=1)
    with old.channel() as channel:
        assert channel.basic_get(name, auto_ack=True)[2] == b"1"
    assert "skipping" in operator.mirror("from", "--once")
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


@contextmanager
def three_rabbitmq_nodes(tmp_path):
    """Yield the nodes, and the URL of the management API, which only the second serves."""
    (port,) = brokers.free_ports(1)
    with Processes(tmp_path / "rabbitmq") as processes:
        settings = f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {port}\n"
        nodes = brokers.rabbitmq(processes, 3, settings, plugins="rabbitmq_management_agent").members
        plugins = install.rabbitmq() / "lib/rabbitmq/sbin/rabbitmq-plugins"
        subprocess.run([plugins, "enable", "rabbitmq_management"], env=nodes[1].variables, check=True)
        yield nodes, f"http://127.0.0.1:{port}"


def test_finish_while_a_node_of_rabbitmq_stays_down(tmp_path, plait, new, name):
    with three_rabbitmq_nodes(tmp_path) as (nodes, api):
        old = Rabbit(nodes[1].address("amqp"))
        old.declare(name, QUORUM)
        url = "amqp://" + ",".join(node.address("amqp") for node in nodes)
        with closing(Operator(tmp_path, plait, url, name, "--management", api)) as operator:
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


def control_replication(verb, leader, follower):
    """Suspend or resume the Erlang process that sends a stream's records to one follower."""
    expression = f"""
        [ok] = [sys:{verb}(Sender) ||
            Sender <- processes(),
            element(1, proc_lib:translate_initial_call(Sender)) =:= osiris_replica_reader,
            Peer <- tuple_to_list(sys:get_state(Sender)),
            is_pid(Peer) andalso node(Peer) =:= '{follower.variables["RABBITMQ_NODENAME"]}'].
    """
    control = install.rabbitmq() / "lib/rabbitmq/sbin/rabbitmqctl"
    subprocess.run([control, "eval", expression], env=leader.variables, check=True)


def test_the_way_back_repeats_nothing_to_a_stream_whose_replica_is_behind(tmp_path, plait, new, name):
    with three_rabbitmq_nodes(tmp_path) as (nodes, api):
        old = Rabbit(nodes[0].address("amqp"))
        old.declare(name, STREAM)
        old.send(name, range(5))
        url = f"amqp://{nodes[1].address('amqp')}"
        with closing(Operator(tmp_path, plait, url, name, "--management", api)) as operator:
            operator.mirror("from", "--once")
            control_replication("suspend", leader=nodes[0], follower=nodes[1])
            new.send(name, range(5, 10))
            operator.start("to")
            operator.until(lambda: "the replica on the connected node is behind" in operator.log())
            control_replication("resume", leader=nodes[0], follower=nodes[1])
            operator.until(lambda: [each["state"] for each in operator.status()] == ["following"])
            operator.catch_up()
            operator.finish()
        assert [int(body) for _, body in old.stream(name)] == list(range(10))


def test_the_way_back_waits_for_the_messages_of_its_last_connection(operator, old, new, name):
    new.declare(name, QUORUM)
    first = operator.start("to")
    operator.catch_up()
    first.kill()
    until(lambda: not new.count_consumers(name))
    new.send(name, range(10))
    with new.channel() as channel:  # stands for a connection whose end Plait has not noticed yet
        channel.basic_get(name)
        operator.start("to")
        operator.until(lambda: "has yet to requeue" in operator.log())
    operator.until(lambda: old.count(name) == 10)
    assert old.numbers(name) == list(range(10))


@pytest.mark.parametrize(("arguments", "is_running"), [({}, False), (STREAM, False), ({}, True)])
def test_a_name_without_a_leader_in_plait_holds_up_only_itself(
    tmp_path, source_arguments, old, name, arguments, is_running
):
    url, *flags = source_arguments
    with running_plait(tmp_path, 3) as plait, closing(Operator(tmp_path, plait, url, name, *flags)) as operator:
        operator.run("cluster", "set", "default_replicas=1", "moves_paused=1")
        new = Rabbit(plait.addresses[1]["amqp"])
        new.declare(name, arguments)  # a new queue is placed on its client's node
        new.send(name, range(3))
        healthy = Rabbit(plait.addresses[0]["amqp"])
        healthy.declare(f"{name}-other", {})
        if is_running:
            operator.start("to")
            operator.until(lambda: old.count(name) == 3)
            operator.catch_up()
        plait.nodes[1].kill()
        if not is_running:
            operator.start("to")
        operator.until(lambda: re.search(f"{name} waits: it has no leader", operator.log()))
        healthy.send(f"{name}-other", range(2))
        operator.until(lambda: old.count(f"{name}-other") == 2)
        assert "no leader" in operator.refusal()
        plait.nodes[1].launch()
        plait.nodes[1].wait_ready(WAIT_S)
        new.send(name, range(3, 5))
        operator.until(lambda: old.count(name) == 5)
        operator.catch_up()
        operator.finish()


def test_a_queue_whose_nodes_are_down_is_not_overlooked(tmp_path, plait, new, name):
    with three_rabbitmq_nodes(tmp_path) as (nodes, api):
        Rabbit(nodes[1].address("amqp")).declare(name, {})
        failing = Rabbit(nodes[0].address("amqp"))
        failing.declare(f"{name}-down", {})
        failing.declare(f"{name}-stream", STREAM | {"x-initial-cluster-size": 1})
        failing.declare(f"delay-{name}", QUORUM | {"x-quorum-initial-group-size": 1} | delay_to(name, 600_000))
        url = f"amqp://{nodes[1].address('amqp')}"
        with closing(Operator(tmp_path, plait, url, name, "--management", api)) as operator:
            planned = operator.dry_run(code=1)  # the connected node has no replica of the stream
            assert (planned[name]["source"], planned[f"{name}-stream"]["source"]) == ("emptied", "refused")
            os.killpg(nodes[0].pid, signal.SIGKILL)
            until(lambda: sum(each.get("state") == "down" for each in management(operator, "queues")) == 3)
            output = operator.mirror("from", "--once", code=1)
            new.declare(f"{name}-wait", delay_to(f"{name}-down", 600_000))
            new.declare(f"{name}-down", {})
            assert f"dead letters go to {name}-down" in operator.mirror("to", "--once", code=1)
            os.killpg(nodes[2].pid, signal.SIGKILL)
            until(lambda: sum(each["running"] for each in management(operator, "nodes")) == 1)
            assert "lacks a majority" in operator.mirror("from", "--dry-run", code=1)
    assert f"{name}-stream: RabbitMQ cannot serve it" in output
    assert f"delay-{name} may still send dead letters here" in output


def delay_to(queue, ttl_ms):
    return {"x-message-ttl": ttl_ms, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


@pytest.mark.parametrize("direction", ["from", "to"])
@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ({"x-max-length": 3}, "drops the oldest of more than 3 messages"),
        ({"x-max-length-bytes": 4}, "above 4 bytes"),
        ({"x-message-ttl": 1_000}, "for only 1 s"),
        ({"x-expires": 7_200_000}, "deleted after 7,200 s"),
    ],
)
def test_a_copy_that_keeps_less_is_refused(operator, old, new, name, direction, arguments, reason):
    source, target = (old, new) if direction == "from" else (new, old)
    source.declare(name, {})
    target.declare(name, arguments)
    source.send(name, range(9))
    assert reason in operator.dry_run(direction, code=1)[name]["notes"][0]
    assert reason in operator.mirror(direction, "--once", "--force", code=1)
    assert (source.count(name), target.count(name)) == (9, 0)


def test_a_policy_in_the_target_is_found_before_the_queue_exists(operator, old, new, name):
    new.declare(name, {})
    new.send(name, range(9))
    management(operator, f"policies/%2F/{name}", {"pattern": f"^{name}$", "definition": {"max-length": 3}})
    assert "more than 3 messages" in operator.mirror("to", "--once", code=1)
    assert new.count(name) == 9
    management(operator, f"policies/%2F/{name}", None, "DELETE")


@pytest.mark.parametrize("direction", ["from", "to"])
@pytest.mark.parametrize("arguments", [{"x-max-length": 6}, {"x-max-length-bytes": 6}])
def test_a_copy_that_drops_its_oldest_is_only_filled(operator, old, new, name, direction, arguments):
    source, target = (old, new) if direction == "from" else (new, old)
    for broker in (source, target):
        broker.declare(name, arguments)
    source.send(name, range(4))
    operator.start(direction)
    operator.until(lambda: target.count(name) == 4)
    source.send(name, range(4, 9))
    operator.until(lambda: "is full" in operator.run("mirror", "status", name))
    first = target.numbers(name)
    operator.finish()
    assert first + target.numbers(name) == list(range(9))


@pytest.mark.parametrize("direction", ["from", "to"])
@pytest.mark.parametrize("kind", [{}, QUORUM])
def test_messages_that_a_worker_holds_take_room_in_the_copy(operator, old, new, name, direction, kind):
    source, target = (old, new) if direction == "from" else (new, old)
    for broker in (source, target):
        broker.declare(name, kind | {"x-max-length": 20})
    source.send(name, range(15))
    operator.start(direction)
    operator.until(lambda: target.count(name) == 15)
    with target.channel() as worker:
        for _ in range(15):
            worker.basic_get(name)
        source.send(name, range(15, 30))
        operator.until(lambda: target.count(name) >= 5)
        assert "full" in operator.refusal()
    numbers = []
    operator.until(lambda: numbers.extend(target.numbers(name)) or len(numbers) >= 30)
    assert sorted(numbers) == list(range(30))


def test_force_takes_a_limited_queue_back_without_the_management_api(operator, old, new, name):
    for broker in (old, new):
        broker.declare(name, {"x-max-length": 20})
    new.send(name, range(5))
    operator.arguments[1:] = ["--only", name]
    operator.mirror("to", "--once", "--force")
    assert old.numbers(name) == list(range(5))


def test_a_dead_letter_route_that_the_target_lacks_is_refused(operator, old, new, name):
    """As in rabbitmq/rabbitmq-server issue 16993, where a shovel loses what the destination cannot route."""
    for broker in (old, new):
        broker.declare(name, {"x-message-ttl": 600_000, "x-dead-letter-exchange": "amq.direct"})
        broker.declare(f"{name}-dead", {})
    with new.channel() as channel:
        channel.queue_bind(f"{name}-dead", "amq.direct", name)
    new.send(name, range(3))
    assert f"lacks the binding of {name}-dead to amq.direct" in operator.mirror("to", "--once", code=1)
    assert new.count(name) == 3


@pytest.mark.parametrize(("arguments", "expiration"), [({"x-message-ttl": 600_000}, None), ({}, "600000")])
def test_messages_with_a_ttl_stay_with_the_consumers_of_the_source(
    operator, old, new, name, arguments, expiration
):
    old.declare(name, arguments)
    with old.channel() as channel:
        channel.basic_qos(prefetch_count=1)
        channel.basic_consume(name, print)
        old.send(name, range(5), expiration=expiration)
        operator.start("from")
        operator.until(lambda: "only the source has consumers" in operator.log())
        assert new.count(name) == 0
    operator.finish()
    assert sorted(new.numbers(name)) == list(range(5))


@pytest.mark.parametrize("direction", ["from", "to"])
def test_a_delay_queue_that_expires_loses_no_job(operator, old, new, name, direction):
    """Laravel declares such a queue before each job."""
    source, target = (old, new) if direction == "from" else (new, old)
    source.declare(name, {})
    operator.start(direction)
    for number in range(24):
        source.declare(f"{name}.delay", delay_to(name, 2_000) | {"x-expires": 4_000})
        source.send(f"{name}.delay", [number])
        time.sleep(0.4)
    operator.until(lambda: target.count(name) == 24)
    operator.finish()
    assert sorted(target.numbers(name)) == list(range(24))


def test_a_delay_queue_whose_idle_copy_has_expired_is_no_objection(operator, old, new, name):
    new.declare(name, {})
    new.declare(f"{name}.delay", delay_to(name, 2_000) | {"x-expires": 60_000})
    operator.mirror("to", "--once")
    operator.start("to")
    new.send(f"{name}.delay", [0])
    operator.until(lambda: old.count(name) == 1)
    with old.channel() as channel:
        channel.queue_delete(f"{name}.delay")  # as its expiry would
    operator.finish()
    assert old.numbers(name) == [0]


def test_a_work_queue_that_expires_waits_for_a_consumer(operator, old, new, name):
    old.declare(name, {"x-expires": 7_200_000})
    old.send(name, range(3))
    operator.start("from")
    operator.until(operator.status)
    assert "would expire with its messages" in operator.refusal()
    received = []
    operator.until(lambda: received.extend(new.numbers(name)) or len(received) == 3)
    operator.finish()


@pytest.mark.parametrize("is_direct", [True, False])
def test_a_queue_outside_the_mirror_that_feeds_it_holds_up_the_finish(operator, old, new, name, is_direct):
    old.declare(name, {})
    old.declare(f"soon-{name}", delay_to(name, 100))
    old.declare(f"later-{name}", delay_to(name if is_direct else f"soon-{name}", 8_000))
    operator.start("from")
    operator.catch_up()
    old.send(f"later-{name}", range(5))
    assert f"5 possible dead letters are not copied yet: later-{name}" in operator.refusal()
    operator.until(lambda: new.count(name) == 5)
    operator.finish()


def test_dead_letters_that_a_quorum_queue_holds_are_not_overlooked(operator, old, name):
    """As in Particular/NServiceBus.RabbitMQ issue 1407, their destination is gone."""
    at_least_once = {"x-overflow": "reject-publish", "x-dead-letter-strategy": "at-least-once"}
    old.declare(name, QUORUM | at_least_once | delay_to(f"{name}-gone", 1))
    for number in range(3):
        old.send(name, [number])
        time.sleep(0.1)
    until(lambda: management(operator, f"queues/%2F/{name}").get("messages_dlx") == 3)
    assert "3 messages are not copied yet: they wait to be dead-lettered" in operator.mirror(
        "from", "--once", code=1
    )
    assert "wait to be dead-lettered" in operator.mirror("verify", code=1)


def test_an_exclusive_consumer_is_waited_for(operator, old, new, name):
    old.declare(name, {})
    with old.channel() as channel:
        channel.basic_qos(prefetch_count=1)
        channel.basic_consume(name, print, exclusive=True)
        old.send(name, range(5))
        operator.start("from")
        operator.until(lambda: "exclusive consumer" in operator.run("mirror", "status", name, code=None))
    operator.finish()
    assert sorted(new.numbers(name)) == list(range(5))


def test_the_way_back_names_delayed_messages(operator, new, name):
    new.declare(name, {})
    with new.channel() as channel:
        channel.exchange_declare(name, "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        channel.queue_bind(name, name)
    new.send("", range(3), name, headers={"x-delay": 86_400_000})
    assert "3 messages are not copied yet: they are delayed" in operator.dry_run("to")[name]["notes"][-1]
    assert "they are delayed" in operator.mirror("to", "--once", code=1)


def test_plain_declarations_succeed_after_the_default_queue_type_has_moved(operator, old, new, name):
    management(operator, f"vhosts/{name}", {"default_queue_type": "quorum"})
    Rabbit(old.address, name).declare(name, {})
    operator.arguments[0] += f"/{name}"
    operator.mirror("from", "--once")
    Rabbit(new.address, name).declare(name, {})
    Rabbit(new.address, name).declare(name, QUORUM)


def test_queues_of_a_consistent_hash_exchange_need_their_bindings_in_plait(operator, old, new, name):
    def bind(broker):
        with broker.channel() as channel:
            channel.exchange_declare(name, "x-consistent-hash", durable=True)
            for suffix in "cab":
                channel.queue_declare(name + suffix, durable=True)
                channel.queue_bind(name + suffix, name, "1")

    bind(old)
    assert "order of the bindings" in operator.mirror("from", "--once", code=1)
    bind(new)
    operator.mirror("from", "--once")


def test_the_way_back_leaves_a_queue_that_went_back_elsewhere(operator, old, new, name):
    for host in (name, f"{name}-other"):
        management(operator, f"vhosts/{host}", {"description": ""})
    Rabbit(old.address, name).declare("jobs", {})
    url, _, _, *flags = operator.arguments
    operator.arguments = [f"{url}/{name}", *flags]
    operator.mirror("from", "--once")
    operator.mirror("to", "--once")
    Rabbit(new.address, name).send("jobs", range(3))
    operator.arguments[0] += "-other"
    assert "it went back to" in operator.mirror("to", "--once", "--namespace", name, code=1)
    assert Rabbit(new.address, name).count("jobs") == 3


def test_headers_that_rabbitmqs_streams_drop_do_not_stop_the_way_back(operator, old, new, name):
    old.declare(name, STREAM)
    operator.mirror("from", "--once")
    for number in range(2):
        new.send(name, [number], headers={"table": {"a": 1}, "x-death": [{"count": 1}], "text": "kept"})
        operator.mirror("to", "--once")
        operator.mirror("verify")
    assert [(headers["text"], body) for headers, body in old.stream(name)] == [("kept", b"0"), ("kept", b"1")]


@pytest.mark.parametrize(
    ("in_plait", "in_rabbitmq", "is_durable", "reason"),
    [
        ({}, STREAM, True, "is a stream on one"),
        (STREAM, {}, True, "is a stream on one"),
        ({}, {}, False, "durable"),
    ],
)
def test_the_way_back_refuses_an_unfit_original(
    operator, old, new, name, in_plait, in_rabbitmq, is_durable, reason
):
    new.declare(name, in_plait)
    new.send(name, [1])
    with old.channel() as channel:
        channel.queue_declare(name, durable=is_durable, arguments=in_rabbitmq)
    assert reason in operator.mirror("to", "--once", code=1)


def test_a_queue_that_becomes_a_stream_stops_with_its_cause(operator, old, name):
    old.declare(name, {})
    process = operator.start("from")
    operator.catch_up()
    with old.channel() as channel:
        channel.queue_delete(name)
    old.declare(name, STREAM)
    assert process.wait(WAIT_S) == 1
    assert "another kind" in operator.log()


def test_another_clusters_management_api_is_refused(tmp_path, operator, old, name):
    old.declare(name, {})
    (port,) = brokers.free_ports(1)
    with running_plait(tmp_path / "other", 1, "--rabbitmq-api", f"127.0.0.1:{port}"):
        operator.arguments[-1] = f"http://127.0.0.1:{port}"
        assert "is that of the cluster" in operator.mirror("from", "--once", code=1)


@pytest.mark.parametrize(("kind", "arguments"), [("direct", {"alternate-exchange": "spare"}), ("topic", {})])
def test_an_exchange_that_routes_otherwise_in_plait_is_an_objection(operator, old, new, name, kind, arguments):
    old.declare(name, {})
    with old.channel() as channel:
        channel.exchange_declare(name, "topic", durable=True, arguments={"alternate-exchange": "spare"})
        channel.queue_bind(name, name, "order.*")
    with new.channel() as channel:
        channel.exchange_declare(name, kind, durable=True, arguments=arguments)
    assert "would route messages elsewhere" in operator.mirror("from", "--once", code=1)
    with new.channel() as channel:
        channel.exchange_delete(name)
    operator.mirror("from", "--once")


def test_an_exchange_that_plait_cannot_create_is_an_objection(operator, old, name):
    old.declare(name, {})
    with old.channel() as channel:
        channel.exchange_declare(name, "x-local-random", durable=True)
        channel.queue_bind(name, name, "")
    for command in (["from", "--dry-run"], ["from", "--once"], ["verify"]):
        assert "Plait lacks the x-local-random exchange" in operator.mirror(*command, code=1)


def test_an_outdated_dead_letter_binding_in_the_target_is_refused(operator, old, new, name):
    for broker, bound in ((old, "work"), (new, "outdated")):
        broker.declare(f"{name}-{bound}", {})
        broker.declare(name, {"x-dead-letter-exchange": name})
        with broker.channel() as channel:
            channel.exchange_declare(name, "fanout", durable=True)
            channel.queue_bind(f"{name}-{bound}", name)
    old.send(name, [1])
    assert f"only the target has the binding of {name}-outdated" in operator.mirror("from", "--once", code=1)
    assert old.count(name) == 1


def test_a_queue_whose_dead_letters_are_routed_by_their_first_death_is_refused(operator, old, name):
    old.declare(f"{name}-work", {})
    old.declare(f"{name}-wait", {"x-dead-letter-exchange": name, "x-message-ttl": 60_000})
    with old.channel() as channel:
        channel.exchange_declare(name, "headers", durable=True)
        matching = {"x-match": "all-with-x", "x-first-death-queue": f"{name}-work"}
        channel.queue_bind(f"{name}-work", name, "", matching)
    assert "routed by their first death" in operator.mirror("from", "--once", code=1)
    operator.mirror("from", "--once", "--exclude", "*-wait")


def test_a_copy_without_the_at_least_once_strategy_is_refused(operator, old, new, name):
    arguments = QUORUM | {"x-overflow": "reject-publish", "x-dead-letter-exchange": "amq.fanout"}
    old.declare(name, arguments | {"x-dead-letter-strategy": "at-least-once"})
    new.declare(name, arguments)
    assert "until a queue takes it" in operator.mirror("from", "--once", code=1)


@pytest.mark.parametrize("direction", ["from", "to"])
def test_a_queue_whose_dead_letters_go_to_a_temporary_queue_is_refused(operator, old, new, name, direction):
    source, target = (old, new) if direction == "from" else (new, old)
    for broker in (source, target):
        with broker.channel() as channel:
            channel.exchange_declare(name, "fanout", durable=True)
    source.declare(name, {"x-message-ttl": 600_000, "x-dead-letter-exchange": name})
    source.send(name, range(3))
    with source.channel() as subscriber:
        subscriber.queue_declare(f"subscriber-{name}", exclusive=True)
        subscriber.queue_bind(f"subscriber-{name}", name)
        assert f"the temporary queue subscriber-{name}" in operator.mirror(direction, "--once", code=1)
    assert source.count(name) == 3


@pytest.mark.parametrize("direction", ["from", "to"])
@pytest.mark.parametrize("has_own_ttls", [False, True])
def test_delayed_jobs_reach_a_short_queue_at_their_own_times(operator, old, new, name, direction, has_own_ttls):
    """A copy would release them together, and the queue would drop all but three."""
    source, target = (old, new) if direction == "from" else (new, old)
    delay = delay_to(name, 8_000)
    expiration = str(delay.pop("x-message-ttl")) if has_own_ttls else None
    for broker in (source, target):
        broker.declare(name, {"x-max-length": 3})
    source.declare(f"{name}.delay", delay)
    for number in range(8):
        source.send(f"{name}.delay", [number], expiration=expiration)
        time.sleep(0.5)
    operator.start(direction)
    operator.until(lambda: "all at once" in operator.log())
    assert target.count(f"{name}.delay") == 0
    received = []
    operator.until(lambda: received.extend(target.numbers(name)) or len(received) == 8)
    operator.finish()


def test_a_backlog_for_a_short_queue_needs_a_running_mirror_of_both(operator, old, new, name):
    old.declare(name, {"x-max-length": 3})
    old.declare(f"{name}.delay", delay_to(name, 600_000))
    old.send(f"{name}.delay", range(3))
    assert "without --once" in operator.mirror("from", "--once", code=1)
    assert f"mirror {name} too" in operator.mirror("from", "--exclude", name, code=1)
    assert old.count(f"{name}.delay") == 3
    operator.mirror("from", "--once", "--force")
    assert new.count(f"{name}.delay") == 3


@pytest.mark.parametrize(
    ("direction", "in_source", "in_target"), [("from", 100, 2), ("from", None, 5), ("to", 100, None)]
)
def test_a_copy_with_a_lower_delivery_limit_is_refused(operator, old, new, name, direction, in_source, in_target):
    source, target = (old, new) if direction == "from" else (new, old)
    for broker, limit in ((source, in_source), (target, in_target)):
        broker.declare(name, QUORUM | ({"x-delivery-limit": limit} if limit else {}))
    deliveries = (in_target or 20) + 1
    assert f"at its delivery {deliveries}" in operator.mirror(direction, "--once", code=1)


def test_a_full_copy_does_not_use_up_the_deliveries_at_the_source(tmp_path, plait, new, name):
    """After the first consumer timeout, which RabbitMQ checks each minute, the mirror must hold nothing."""
    (port,) = brokers.free_ports(1)
    settings = f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {port}\n"
    settings += "consumer_timeout = 1000\n"
    with Processes(tmp_path / "rabbitmq") as processes:
        address = (
            f"127.0.0.1:{brokers.rabbitmq(processes, 1, settings, plugins='rabbitmq_management').ports['amqp']}"
        )
        brokers.wait_for_ports(processes, [port])
        old = Rabbit(address)
        arguments = QUORUM | {"x-delivery-limit": 3}
        old.declare(name, arguments)
        new.declare(name, arguments | {"x-max-length": 2, "x-overflow": "reject-publish"})
        new.send(name, range(3))
        old.send(name, range(3, 9))
        flags = "--management", f"http://127.0.0.1:{port}"
        with closing(Operator(tmp_path, plait, f"amqp://{address}", name, *flags)) as operator:
            operator.start("from")
            operator.until(lambda: "start its consumers" in operator.log())
            received = []
            operator.until(lambda: received.extend(new.numbers(name)) or len(received) == 9)
            operator.finish()


def test_a_policy_that_shortens_a_streams_retention_is_an_objection(operator, old, plait, name):
    old.declare(name, STREAM | {"x-max-age": "7D"})
    with connect(plait.address("native")) as client:
        client.set_policy(name, f"^{name}$", {"max-length-bytes": 1_000_000})
    assert "keeps only 1,000,000 bytes" in operator.mirror("from", "--once", code=1)


def test_messages_that_expire_in_the_copy_are_an_objection(operator, old, new, name):
    """As with a worker that polls the source, and so is no consumer there: symfony/symfony issue 30259."""
    old.declare(name, {"x-message-ttl": 3_000})
    operator.start("from")
    operator.catch_up()
    old.send(name, range(3))
    operator.until(lambda: new.count(name) == 3)
    operator.until(lambda: new.count(name) == 0)
    assert "its copy has dropped 3 messages" in operator.refusal()
    operator.kill()
    operator.mirror("from", "--once")


def test_streams_are_refused_if_rabbitmq_serves_the_stream_protocol(tmp_path, plait, new, name):
    management_port, stream_port = brokers.free_ports(2)
    settings = f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {management_port}\n"
    settings += f"stream.listeners.tcp.1 = 127.0.0.1:{stream_port}\n"
    with Processes(tmp_path / "rabbitmq") as processes:
        cluster = brokers.rabbitmq(processes, 1, settings, plugins="rabbitmq_management,rabbitmq_stream")
        brokers.wait_for_ports(processes, [management_port, stream_port])
        old = Rabbit(f"127.0.0.1:{cluster.ports['amqp']}")
        old.declare(name, STREAM)
        old.send(name, range(3))
        flags = "--management", f"http://127.0.0.1:{management_port}"
        with closing(Operator(tmp_path, plait, f"amqp://{old.address}", name, *flags)) as operator:
            assert "serves the stream protocol, whose" in operator.dry_run(code=1)[name]["notes"][0]
            operator.start("from", "--force")
            operator.catch_up()
            operator.finish()
    assert len(new.stream(name)) == 3


def test_once_can_be_repeated_after_it_left_messages_with_their_own_ttls(operator, old, new, name):
    old.declare(f"{name}-dead", {"x-max-length": 1_000})
    old.declare(name, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{name}-dead"})
    old.send(name, range(3), expiration="3600000")
    assert "all at once" in operator.mirror("from", "--once", code=1)
    with new.channel() as channel:
        channel.basic_consume(name, print)
        operator.mirror("from", "--once")
    assert new.numbers(name) == [0, 1, 2]


@pytest.mark.parametrize("direction", ["from", "to"])
@pytest.mark.parametrize("arguments", [{}, QUORUM])
def test_only_the_brokers_own_delivery_headers_are_removed(operator, old, new, name, direction, arguments):
    source, target = (old, new) if direction == "from" else (new, old)
    own = {"x-stream-offset": 7} | ({} if arguments else {"x-delivery-count": 4})
    source.declare(name, arguments)
    source.send(name, [1], headers=own)
    with source.channel() as channel:
        method, _, _ = channel.basic_get(name)
        channel.basic_reject(method.delivery_tag)
    operator.mirror(direction, "--once")
    ((_, properties, _),) = target.take(name)
    assert properties.headers == own


def test_dead_letters_that_keep_their_key_bring_the_queue_of_that_name(operator, old, new, name):
    old.declare(f"work-{name}", {})
    old.declare(name, {"x-message-ttl": 10_000, "x-dead-letter-exchange": ""})
    with old.channel() as channel:
        channel.queue_bind(name, "amq.direct", f"work-{name}")
    old.send(f"work-{name}", range(3), exchange="amq.direct")
    operator.mirror("from", "--once")
    until(lambda: new.count(f"work-{name}") == 3)


def test_an_alternate_exchange_from_a_policy_is_no_objection(operator, old, new, name):
    management(operator, f"vhosts/{name}", {"description": ""})
    policy = {"pattern": "^events$", "apply-to": "exchanges", "definition": {"alternate-exchange": "spare"}}
    management(operator, f"policies/{name}/spare", policy)
    with Rabbit(old.address, name).channel() as channel:
        channel.exchange_declare("events", "topic", durable=True)
        channel.exchange_declare("spare", "fanout", durable=True)
        channel.queue_declare(name, durable=True)
        channel.queue_bind(name, "spare")
    operator.arguments[0] += f"/{name}"
    operator.mirror("from", "--once")
    Rabbit(new.address, name).send("any", [1], "events")
    assert Rabbit(new.address, name).numbers(name) == [1]


def test_a_void_value_in_a_headers_binding_still_matches_any_value(operator, old, new, name):
    old.declare(name, {})
    with old.channel() as channel:
        channel.exchange_declare(name, "headers", durable=True)
        channel.queue_bind(name, name, "", {"tenant": None})
    assert f"does not list the binding of {name}" in operator.mirror("from", "--once", code=1)
    operator.mirror("from", "--once", "--force")
    new.send("", [1], name, headers={"tenant": "acme"})
    new.send("", [2], name, headers={"other": "acme"})
    assert new.numbers(name) == [1]


@pytest.mark.parametrize("value", [b"\xff", Decimal("1.50"), "undefined"], ids=["bytes", "decimal", "text"])
def test_a_headers_binding_that_is_not_listed_exactly_is_an_objection(operator, old, name, value):
    old.declare(name, {})
    with old.channel() as channel:
        channel.exchange_declare(name, "headers", durable=True)
        channel.queue_bind(name, name, "", {"tenant": value})
    assert f"does not list the binding of {name}" in operator.mirror("from", "--once", code=1)


def test_headers_that_exceed_a_frame_stop_only_their_queue(operator, old, new, name):
    large, small = f"{name}-large", f"{name}-small"
    for queue in large, small:
        new.declare(queue, {})
        new.send(queue, [1, 2])
    with new.channel() as channel:
        channel.queue_bind(large, "amq.direct", large)
    new.send(large, [3], exchange="amq.direct", headers={"trace": "x" * 131_025})  # the way back adds a header
    assert "bytes of headers, and a frame takes only" in operator.mirror("to", "--once", code=1)
    assert old.numbers(large) == old.numbers(small) == [1, 2]
    assert new.count(large) == 1


def test_a_stream_that_has_outgrown_rabbitmqs_limit_is_refused(operator, old, new, name):
    old.declare(name, STREAM | {"x-max-length-bytes": 50_000})
    new.declare(name, STREAM)
    new.send(name, [os.urandom(500).hex() for _ in range(200)])
    assert "and RabbitMQ keeps 50,000" in operator.mirror("to", "--once", code=1)


def test_the_way_back_lists_the_queues_that_were_created_in_another_way(tmp_path, source_arguments, name):
    url, *flags = source_arguments
    with running_plait(tmp_path / "plait", 1) as plait, closing(Operator(tmp_path, plait, url, name)) as operator:
        Rabbit(plait.address("amqp")).declare(name, {})
        with connect(plait.address("native")) as client:
            client.queue(f"{name}-own").publish(b"job")
            client.topic(f"{name}-topic").publish(b"event")
        sqs = Sqs(f"http://{plait.address('sqs')}")
        sqs.create(f"{name}-sqs")
        sqs.send(f"{name}-sqs", "job")
        listed = f"{name}-own (1 message), {name}-sqs (1 message), {name}-topic (1 message)"
        for command in (["to", "--dry-run"], ["to", "--once"]):
            assert listed in operator.run("mirror", *command, url, *flags)
        assert listed in operator.run("mirror", "verify", url, *flags, code=None)


def test_federations_own_queue_is_left_alone(operator, old, name):
    old.declare(name, {"x-internal-purpose": "federation"})
    old.send(name, [1])
    assert "RabbitMQ uses it for federation" in operator.mirror("from", "--once", code=1)
    assert old.count(name) == 1


def test_the_way_back_names_a_paused_queue(operator, new, name):
    new.declare(name, {})
    new.send(name, [1])
    operator.run("queue", "pause", name)
    operator.start("to")
    operator.until(lambda: "it is paused in Plait" in operator.log())
    operator.run("queue", "resume", name)
    operator.catch_up()
    operator.finish()


def test_a_blocked_or_refused_mirror_says_so(tmp_path, plait, new, name):
    (port,) = brokers.free_ports(1)
    settings = f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {port}\n"
    settings += "deprecated_features.permit.transient_nonexcl_queues = false\n"
    with Processes(tmp_path / "rabbitmq") as processes:
        (node,) = brokers.rabbitmq(processes, 1, settings, plugins="rabbitmq_management").members
        brokers.wait_for_ports(processes, [port])

        def set_watermark(share):
            control = install.rabbitmq() / "lib/rabbitmq/sbin/rabbitmqctl"
            subprocess.run([control, "set_vm_memory_high_watermark", share], env=node.variables, check=True)

        new.declare(name, {})
        with new.channel() as channel:
            channel.queue_declare(f"{name}-transient")
        flags = "--management", f"http://127.0.0.1:{port}"
        with closing(Operator(tmp_path, plait, f"amqp://{node.address('amqp')}", name, *flags)) as operator:
            until(lambda: "cannot be read" not in operator.mirror("to", "--dry-run", code=None))  # it is starting
            operator.start("to")
            operator.until(lambda: "RabbitMQ refuses to create it" in operator.log())
            set_watermark("0")
            new.send(name, range(5))
            operator.until(lambda: operator.status()[0]["state"] == "blocked")
            assert "low on memory" in operator.refusal()
            set_watermark("0.6")
            operator.until(lambda: Rabbit(node.address("amqp")).count(name) == 5)
            until(lambda: "finished 1" in operator.run("mirror", "finish", name, code=None), operator.log)


@pytest.mark.parametrize("limit", ["x-max-length", "x-max-length-bytes"])
def test_a_queue_with_a_limit_of_0_moves_and_keeps_handing_its_messages_on(operator, old, new, name, limit):
    old.declare(f"{name}-overflow", {})
    old.declare(name, {limit: 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{name}-overflow"})
    for direction, source, target in (("from", old, new), ("to", new, old)):
        operator.start(direction)
        operator.catch_up()
        source.send(name, range(3))
        operator.until(lambda target=target: target.count(f"{name}-overflow") == 3)
        operator.finish()
        assert target.numbers(f"{name}-overflow") == [0, 1, 2]


@pytest.mark.parametrize(("bound", "code"), [(2, 1), ("2", 1), ("two", 0)])
def test_the_way_back_refuses_dead_letters_that_only_plait_may_match(operator, old, new, name, bound, code):
    for broker in (old, new):
        broker.declare(f"{name}-work", {})
        broker.declare(f"{name}-wait", {"x-dead-letter-exchange": name})
        with broker.channel() as channel:
            channel.exchange_declare(name, "headers", durable=True)
            channel.queue_bind(f"{name}-work", name, "", {"attempt": bound})
    new.send(f"{name}-wait", [1])
    assert ("also compares by type" in operator.mirror("to", "--once", code=code)) == bool(code)
    assert new.count(f"{name}-wait") == code


def test_the_way_back_leaves_a_frozen_node(tmp_path, source_arguments, old, name):
    url, *flags = source_arguments
    with running_plait(tmp_path, 3) as plait, closing(Operator(tmp_path, plait, url, name, *flags)) as operator:
        new = Rabbit(plait.address("amqp"))
        new.declare(name, QUORUM)
        operator.start("to")
        operator.catch_up()
        os.kill(plait.nodes[0].pid, signal.SIGSTOP)
        try:
            operator.until(lambda: "reconnecting" in operator.log())
            new.send(name, range(3))
            operator.until(lambda: old.count(name) == 3)
        finally:
            os.kill(plait.nodes[0].pid, signal.SIGCONT)
