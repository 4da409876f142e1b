"""Exclusive queues that the broker names behave like any other, before and after they enter the catalogue."""

import pika
import pytest

from tests.integration.amqp.broker import AmqpBroker, wait_until
from tests.integration.amqp.queues_helpers import exists, publish, refusal
from tests.integration.sqs import broker as sqs


class Owner:
    def __init__(self, connection, **flags):
        self.channel, self.bodies = connection.channel(), []
        self.name = self.channel.queue_declare("", exclusive=True, **flags).method.queue
        self.tag = self.channel.basic_consume(self.name, lambda *each: self.bodies.append(each[3]), auto_ack=True)

    def receive(self, count):
        wait_until(lambda: self.channel.connection.process_data_events() or len(self.bodies) >= count)
        return self.bodies


@pytest.fixture
def other(broker):
    with broker.connect() as opened:
        (channel := opened.channel()).confirm_delivery()
        yield channel


def test_a_lasting_queue_is_listed_with_its_consumer_and_stores_nothing(broker, connection, other):
    owner = Owner(connection)
    with broker.native() as client:
        publish(other, owner.name, b"early")
        wait_until(lambda: [each.name for each in client.list()] == [owner.name])
        publish(other, owner.name, b"late")
        assert owner.receive(2) == [b"early", b"late"]
        assert owner.channel.queue_declare(owner.name, passive=True).method.consumer_count == 1
        assert client.describe(owner.name).details["partitions_detail"][0]["end"] == 0


@pytest.mark.parametrize("route", ["binding", "cc", "sdk", "dead letter"])
def test_every_route_reaches_a_new_queue(broker, connection, other, route):
    other.queue_declare("delay", arguments={"x-message-ttl": 1, "x-dead-letter-exchange": ""})
    with broker.native() as client:
        owner = Owner(connection)
        publish(other, owner.name, b"1")
        if route == "binding":
            owner.channel.queue_bind(owner.name, "amq.fanout")
            other.basic_publish("amq.fanout", "", b"2")
        elif route == "cc":
            publish(other, "missing", b"2", headers={"CC": [owner.name]})
        elif route == "sdk":
            client.queue(owner.name).publish(b"2")
        else:
            other.queue_bind("delay", "amq.fanout")
            other.basic_publish("amq.fanout", owner.name, b"2")
            owner.receive(2)
        publish(other, owner.name, b"3")
        assert owner.receive(3) == [b"1", b"2", b"3"]


@pytest.mark.verify
def test_a_consumer_that_does_not_read_loses_nothing(connection, other):
    owner, bodies = Owner(connection), [b"%d" % number + bytes(100_000) for number in range(300)]
    publish(other.connection.channel(), owner.name, *bodies)
    publish(other, owner.name, b"last")
    assert owner.receive(301) == [*bodies, b"last"]


def test_messages_wait_after_a_cancel(connection, other):
    owner = Owner(connection)
    owner.channel.basic_cancel(owner.tag)
    assert owner.channel.basic_get(owner.name)[0] is None
    publish(other, owner.name, b"1", b"2")
    assert owner.channel.basic_get(owner.name, auto_ack=True)[2] == b"1"
    assert owner.channel.queue_delete(owner.name).method.message_count == 1


@pytest.mark.parametrize("end", ["delete", "auto-delete", "close"])
def test_a_reply_after_the_end_is_returned(connection, other, end):
    owner = Owner(connection, auto_delete=end == "auto-delete")
    owner.channel.basic_cancel(owner.tag)
    if end != "auto-delete":
        connection.close() if end == "close" else owner.channel.queue_delete(owner.name)
    assert not exists(other.connection, owner.name)
    with pytest.raises(pika.exceptions.UnroutableError):
        other.basic_publish("", owner.name, b"late", mandatory=True)


@pytest.mark.parametrize(
    ("method", "more"), [("basic_get", ()), ("basic_consume", (print, True)), ("queue_bind", ("amq.fanout",))]
)
def test_a_new_queue_is_locked(connection, other, method, more):
    owner = Owner(connection)
    assert refusal(other.connection, lambda channel: getattr(channel, method)(owner.name, *more))[0] == 405
    publish(other, owner.name, b"1")
    assert owner.receive(1) == [b"1"]


def test_an_sqs_client_finds_a_new_queue(tmp_path):
    with sqs.running_broker(tmp_path, "--amqp", "127.0.0.1:0") as node:
        client = node.client()
        with AmqpBroker(node.process, node.ready, node.log).connect() as connection:
            owner = Owner(connection)
            client.send_message(QueueUrl=client.get_queue_url(QueueName=owner.name)["QueueUrl"], MessageBody="1")
            assert owner.receive(1) == [b"1"]
