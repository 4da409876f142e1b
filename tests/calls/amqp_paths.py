"""Request paths of AMQP clients."""

from contextlib import contextmanager
from functools import partial

import pika

from tests.calls.measure import repeat, request_path

BODY = b"x" * 100
DIRECT_REPLY_TO = "amq.rabbitmq.reply-to"


@contextmanager
def open_channel(cluster):
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", cluster.ports["amqp"])) as connection:
        yield connection.channel()


@request_path(calls_max=375)
def amqp_publish(cluster):
    with open_channel(cluster) as channel:
        channel.confirm_delivery()
        channel.queue_declare("amqp-publish", durable=True)
        yield repeat(20, partial(channel.basic_publish, "", "amqp-publish", BODY))


@request_path(calls_max=780)
def amqp_publish_deliver_ack(cluster):
    with open_channel(cluster) as channel:
        channel.confirm_delivery()
        channel.queue_declare("amqp-ack", durable=True)
        messages = channel.consume("amqp-ack")

        def request():
            channel.basic_publish("", "amqp-ack", BODY)
            channel.basic_ack(next(messages)[0].delivery_tag)

        yield repeat(20, request)


def _request_and_reply(cluster, name, reply_queue):
    with open_channel(cluster) as client, open_channel(cluster) as server:
        server.queue_declare(name, durable=True)
        requests = server.consume(name)
        reply_to, replies = reply_queue(client), []
        client.basic_consume(reply_to, lambda *delivery: replies.append(delivery), auto_ack=True)

        def request():
            client.basic_publish("", name, BODY, pika.BasicProperties(reply_to=reply_to))
            method, properties, _ = next(requests)
            server.basic_publish("", properties.reply_to, BODY)
            server.basic_ack(method.delivery_tag)
            while not replies:
                client.connection.process_data_events(1)
            replies.clear()

        yield repeat(20, request)


@request_path(calls_max=1030)
def amqp_reply_queue(cluster):
    yield from _request_and_reply(
        cluster, "amqp-requests", lambda channel: channel.queue_declare("", exclusive=True).method.queue
    )


@request_path(calls_max=1030)
def amqp_direct_reply(cluster):
    yield from _request_and_reply(cluster, "amqp-direct-requests", lambda _: DIRECT_REPLY_TO)


@request_path(calls_max=390, tasks_max=4)
def amqp_temporary_queue(cluster):
    with open_channel(cluster) as channel:

        def request():
            queue = channel.queue_declare("", exclusive=True).method.queue
            channel.basic_cancel(channel.basic_consume(queue, print, auto_ack=True))
            channel.queue_delete(queue)

        yield repeat(10, request)


@request_path(calls_max=255)
def amqp_fanout_per_queue(cluster):
    queues = 20
    with open_channel(cluster) as channel:
        channel.confirm_delivery()
        channel.exchange_declare("amqp-fanout", "fanout", durable=True)
        for n in range(queues):
            channel.queue_declare(f"amqp-fanout-{n}", durable=True)
            channel.queue_bind(f"amqp-fanout-{n}", "amqp-fanout")
        publish = repeat(3, partial(channel.basic_publish, "amqp-fanout", "", BODY * 10))
        yield lambda: publish() * queues


@request_path(calls_max=255)
def amqp_passive_declare(cluster):
    with open_channel(cluster) as channel:
        channel.queue_declare("amqp-passive", durable=True)
        yield repeat(20, partial(channel.queue_declare, "amqp-passive", passive=True))


@request_path(calls_max=325)
def amqp_empty_get(cluster):
    with open_channel(cluster) as channel:
        channel.queue_declare("amqp-get", durable=True)
        yield repeat(20, partial(channel.basic_get, "amqp-get"))
