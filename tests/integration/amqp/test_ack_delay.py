"""A busy queue's acks wait for the next publish, unless something waits for them."""

from functools import partial

import pika
import pytest
import trio

from gateways.amqp.server import AmqpGateway
from gateways.native.limits import GatewayLimits
from node.node import Node
from node.partition.consuming import ack_delay
from replication.runtime.real import real_environment
from tests.integration.amqp.broker import wait_until

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")
NEVER_NS = 10**15


class Client:
    """A consumer of a queue that two publishes have made busy, with both messages unacknowledged."""

    def __init__(self, node, connection):
        self.node, self.channel, self.other = node, connection.channel(), connection.channel()
        self.other.confirm_delivery()
        self.channel.queue_declare("jobs", durable=True)
        self.channel.basic_qos(prefetch_count=2)
        self.messages = self.channel.consume("jobs")
        self.publish()
        self.publish()
        self.tags = [next(self.messages)[0].delivery_tag for _ in range(2)]

    def publish(self):
        self.other.basic_publish("", "jobs", b"job")

    def ack(self):
        self.channel.basic_ack(self.tags.pop(0))

    @property
    def partition(self):
        return self.node.replicas.partition_of(self.node.metadata.catalogue.topic("jobs").groups[0])

    @property
    def backlog(self):
        return self.partition.state.backlog_records()

    def ack_delayed(self):
        self.ack()
        wait_until(lambda: self.partition.leader.proposals.commands)


@pytest.fixture
def run(tmp_path, monkeypatch):
    async def serve(program, delay_ns=NEVER_NS):
        def connect(port):
            with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port)) as connection:
                program(Client(node, connection))

        monkeypatch.setattr(ack_delay, "ACK_DELAY_NS", delay_ns)
        async with trio.open_nursery() as nursery:
            environment = real_environment(str(tmp_path), nursery)
            node = await Node.open(environment)
            gateway = AmqpGateway(environment, node.broker, "127.0.0.1", 0, GatewayLimits())
            _, port = await gateway.start()
            nursery.start_soon(gateway.run)
            await trio.to_thread.run_sync(connect, port)
            await node.close()
            nursery.cancel_scope.cancel()

    return partial(trio.run, serve)


def test_ack_is_stored_with_the_next_publish(run):
    def program(client):
        client.ack_delayed()
        assert client.backlog == 2
        client.publish()
        next(client.messages)
        wait_until(lambda: client.backlog == 2 and client.partition.state.next_offset == 3)

    run(program)


@pytest.mark.parametrize("method", ["declare", "cancel", "close", "commit"])
def test_synchronous_method_ends_the_delay(run, method):
    def program(client):
        channel = client.channel
        if method == "commit":
            channel.tx_select()
            client.ack()
            channel.tx_commit()
        else:
            client.ack_delayed()
            declare = partial(channel.queue_declare, "jobs", passive=True)
            {"declare": declare, "cancel": channel.cancel, "close": channel.close}[method]()
        assert client.backlog == 1

    run(program)


def test_ack_is_not_delayed_while_a_message_waits(run):
    def program(client):
        client.publish()
        client.ack()
        next(client.messages)
        assert client.backlog == 2

    run(program)


def test_delay_ends_by_itself(run):
    def program(client):
        client.ack()
        wait_until(lambda: client.backlog == 1)

    run(program, 1_000_000_000)
