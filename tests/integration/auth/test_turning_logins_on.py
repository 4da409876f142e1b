"""Clients that have credentials already keep working when another node turns authentication on."""

from contextlib import ExitStack

import pika
import pytest
from confluent_kafka import Producer

import plait.blocking
from plait.broker_process import BrokerProcess
from tests.integration.auth.logins import ADMIN, CLUSTER_SECRET, password_flags
from tests.integration.clusters import free_port
from tests.integration.kafka.broker import running_broker


@pytest.mark.verify
def test_consumers_lose_only_their_connection(tmp_path):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    amqp = f"127.0.0.1:{free_port()}"
    nodes = [
        BrokerProcess(tmp_path / str(number), ["--peer", peer, "--initial", ",".join(peers), *CLUSTER_SECRET])
        for number, peer in enumerate(peers)
    ]
    nodes[1].flags += ["--amqp", amqp]
    with ExitStack() as stack:
        for node in nodes:
            stack.callback(node.kill)
            node.launch()
        for node in nodes:
            node.wait_ready()
        client = stack.enter_context(plait.blocking.connect(nodes[1].address, **ADMIN))
        queue = client.queue("jobs")
        consumer = stack.enter_context(queue.consume())
        topic = client.topic("events")
        reader = stack.enter_context(topic.subscribe("group"))
        connection = pika.BlockingConnection(pika.URLParameters(f"amqp://{amqp}/%2F"))
        channel = connection.channel()
        channel.queue_declare("orders", durable=True)
        channel.basic_consume("orders", print)
        cancellations = []
        channel._impl.add_on_cancel_callback(cancellations.append)

        nodes[0].stop()
        nodes[0].flags += password_flags(tmp_path)
        nodes[0].start()
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="authentication was turned on"):
            connection.sleep(30)
        assert cancellations == []
        queue.publish(b"after")
        topic.publish(b"after")
        assert [next(consumer).value, next(reader).value] == [b"after", b"after"]


def test_a_producer_with_credentials_keeps_its_id(tmp_path):
    login = {"user": "shop,=", "password": ADMIN["password"]}
    with running_broker(tmp_path) as node, ExitStack() as stack:
        with node.native() as anonymous:
            anonymous.create_user(login["user"], login["password"])
            anonymous.grant(login["user"], write="orders")
            anonymous.topic("orders")
        sasl = {"sasl.mechanism": "PLAIN", "sasl.username": login["user"], "sasl.password": login["password"]}
        options = {
            "bootstrap.servers": node.bootstrap,
            "security.protocol": "SASL_PLAINTEXT",
            "enable.idempotence": True,
        }
        producer = Producer(options | sasl)
        topic = stack.enter_context(node.native(**login)).topic("orders")
        errors = []

        def publish():
            topic.publish(b"native")
            producer.produce("orders", b"kafka", on_delivery=lambda error, _: errors.append(error))
            producer.flush(60)

        publish()
        node.stop()
        node.flags += [*password_flags(tmp_path), "--native", node.address]
        node.start()
        publish()
        assert errors == [None, None]
