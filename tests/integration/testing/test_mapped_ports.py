"""A test broker whose ports are mapped after its start, as by Testcontainers. Forwarders stand for the mapping."""

import json
from contextlib import ExitStack, contextmanager
from functools import partial
from types import SimpleNamespace
from urllib.error import HTTPError

import pytest

import plait.blocking
from plait.wire.addresses import split_address
from tests.compose import probes
from tests.compose.container import HOST, check_ready, repeat_until_answered
from tests.integration.amqp.broker import running_broker, wait_until
from tests.integration.testing.clients import PROTOCOLS, Kafka
from tests.mirror.forwarding import forwarding

ANY_PORT = f"{HOST}:0"
FLAGS = ("--testing", "--http", ANY_PORT)
LISTENERS = ("--kafka", ANY_PORT, "--kafka-internal", ANY_PORT, "--sqs", ANY_PORT, "--redis", ANY_PORT)


class Mapped:
    def __init__(self, stack, broker):
        self.broker = broker
        self.forwarders = {name: stack.enter_context(forwarding(self.own_port(name))) for name in probes.PORTS}
        self.ports = {name: forwarder.port for name, forwarder in self.forwarders.items()}
        self.control = partial(probes.control, HOST, self.ports["http"])

    def own_port(self, listener):
        return split_address(self.broker.ready[listener])[1]

    def advertise(self):
        assert self.control("advertise", {"kafka": f"{HOST}:{self.ports['kafka']}"}) == {}

    def advertised(self):
        return probes.kafka_advertised(HOST, self.ports["kafka"])

    def for_clients(self):
        """Return what the classes in clients.py take from `plait_broker`."""
        return SimpleNamespace(
            connect_blocking=partial(plait.blocking.connect, f"{HOST}:{self.ports['native']}"),
            amqp_url=f"amqp://{HOST}:{self.ports['amqp']}",
            kafka_address=f"{HOST}:{self.ports['kafka']}",
            sqs_url=f"http://{HOST}:{self.ports['sqs']}",
            redis_url=f"redis://{HOST}:{self.ports['redis']}",
        )


@contextmanager
def mapped_broker(folder):
    with running_broker(folder, *FLAGS, *LISTENERS, "--http-hosts", "plait") as broker, ExitStack() as stack:
        yield Mapped(stack, broker)


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with mapped_broker(tmp_path_factory.mktemp("mapped")) as mapped:
        yield mapped


@pytest.fixture
def mapped(shared):
    shared.advertise()
    shared.control("reset", {})
    return shared


def refusal(request, *arguments):
    with pytest.raises(HTTPError) as raised:
        request(*arguments)
    with raised.value as response:
        return response.code, json.dumps(json.load(response))


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_real_client_gets_a_duplicate_through_its_mapped_port(mapped, protocol):
    with ExitStack() as stack:
        client = protocol(stack, mapped.for_clients())
        mapped.control("faults", {"kind": "duplicate", "name": "orders"})
        client.send("one")
        assert [wait_until(client.poll), wait_until(client.poll)] == [["one"], ["one"]]


def test_a_kafka_client_is_told_only_the_mapped_port_even_after_a_reset(mapped):
    with ExitStack() as stack:
        metadata = Kafka(stack, mapped.for_clients()).producer.list_topics(timeout=60)
    assert [(node.host, node.port) for node in metadata.brokers.values()] == [(HOST, mapped.ports["kafka"])]


def test_other_containers_keep_the_internal_kafka_address(mapped):
    internal = HOST, mapped.own_port("kafka_internal")
    assert probes.kafka_advertised(*internal) == internal


@pytest.mark.parametrize(
    ("text", "address"),
    [("localhost:1", ("localhost", 1)), ("[::1]:65535", ("::1", 65535)), ("my_host:80", ("my_host", 80))],
)
def test_a_reused_broker_takes_another_address(mapped, text, address):
    mapped.control("advertise", {"kafka": text})
    assert mapped.advertised() == address


@pytest.mark.parametrize(
    "text",
    ["", "localhost", ":9092", "0.0.0.0:9092", "[::]:9092", "a:0", "a:65536", "PLAINTEXT://a:1", "a" * 300 + ":1"],
)
def test_an_unusable_address_is_refused_and_changes_nothing(mapped, text):
    status, _ = refusal(mapped.control, "advertise", {"kafka": text})
    assert status == 400
    assert mapped.advertised() == (HOST, mapped.ports["kafka"])


@pytest.mark.verify
def test_a_restart_keeps_the_address_but_a_new_start_forgets_it(tmp_path):
    with mapped_broker(tmp_path) as mapped:
        mapped.advertise()
        for _ in range(2):
            mapped.control("restart", {})
            repeat_until_answered(partial(check_ready, mapped.own_port("http")))
            assert mapped.advertised() == (HOST, mapped.ports["kafka"])
    with mapped_broker(tmp_path) as mapped:
        assert mapped.advertised() == (HOST, mapped.own_port("kafka"))


def test_advertising_needs_a_kafka_listener(tmp_path):
    with running_broker(tmp_path, *FLAGS) as broker:
        address = split_address(broker.ready["http"])
        status, text = refusal(probes.control, *address, "advertise", {"kafka": "localhost:9092"})
    assert status == 400
    assert "--kafka" in text


@pytest.mark.parametrize("host", ["localhost:32768", "plait:9324", "my_broker:9324", "host.docker.internal:32768"])
def test_a_queue_url_has_the_callers_host_and_works_for_other_callers(mapped, host):
    def sqs(action, body, **headers):
        headers |= {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": f"AmazonSQS.{action}"}
        return probes.post(mapped.for_clients().sqs_url, body, headers)

    url = f"http://{host}/123456789012/orders"
    assert sqs("CreateQueue", {"QueueName": "orders"}, Host=host) == {"QueueUrl": url}
    assert sqs("GetQueueUrl", {"QueueName": "orders"}, Host=host) == {"QueueUrl": url}
    assert sqs("ListQueues", {}, Host=host) == {"QueueUrls": [url]}
    sqs("SendMessage", {"QueueUrl": url, "MessageBody": "one"})
    assert [message["Body"] for message in sqs("ReceiveMessage", {"QueueUrl": url})["Messages"]] == ["one"]


def test_the_controls_take_a_network_alias_only_from_http_hosts(mapped):
    def advance_as(host):
        url = f"http://{HOST}:{mapped.ports['http']}/api/v1/testing/time"
        return probes.post(url, {"ms": 1}, {"Content-Type": "application/json", "Host": host})

    for host in ("localhost:32768", "172.17.0.1:32768", "plait:4152"):
        assert "now_ms" in advance_as(host)
    status, text = refusal(advance_as, "other:4152")
    assert status == 403
    assert "--http-hosts" in text
