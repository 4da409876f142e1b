"""Request paths of the SDK."""

from contextlib import ExitStack
from functools import partial

import plait.blocking
from tests.calls.measure import repeat, request_path

BODY = b"x" * 100
CONNECTIONS = 20


def connect(cluster):
    return plait.blocking.connect(f"127.0.0.1:{cluster.ports['native']}")


def _publishers(cluster, names):
    with ExitStack() as stack:
        queues = [stack.enter_context(connect(cluster)).queue(name) for name in names]
        for queue in queues:
            queue.publish(BODY)
        yield lambda: len(cluster.at_once([partial(queue.publish, BODY) for queue in queues]))


@request_path(calls_max=440)
def native_single(cluster):
    with connect(cluster) as client:
        yield repeat(20, partial(client.queue("native-single").publish, BODY))


@request_path(calls_max=185)
def native_shared(cluster):
    yield from _publishers(cluster, ["native-shared"] * CONNECTIONS)


@request_path(calls_max=390)
def native_spread(cluster):
    yield from _publishers(cluster, [f"native-spread-{n}" for n in range(CONNECTIONS)])


@request_path(calls_max=1010)
def native_publish_deliver_ack(cluster):
    with connect(cluster) as client, (queue := client.queue("native-ack")).consume() as consumer:

        def request():
            queue.publish(BODY)
            next(consumer).ack()

        yield repeat(10, request)
