"""What test_delayed_delivery.py shares with other tests."""

from __future__ import annotations

from node.dispatch.consumer import Consumer, LeasedRun
from node.partition.publish import Publish
from node.state.machine import QUEUE_SUBSCRIPTION
from plait.wire.batch import BatchBuilder, read_header
from plait.wire.headers.delivery import Delivery
from tests.unit.node.partition.settings_barrier_helpers import Queue


def publish(queue: Queue, *asked: Delivery) -> None:
    builder = BatchBuilder()
    for each in asked:
        builder.append(b"x", headers=each.headers(), timestamp_ms=1)
    batch = builder.build()
    queue.partition.post(Publish(batch, read_header(batch), "c"))
    queue.commit()


def consume(queue: Queue, prefetch: int) -> list[LeasedRun]:
    delivered: list[LeasedRun] = []
    consumer = Consumer("1.1.1", QUEUE_SUBSCRIPTION, prefetch, 30_000, delivered.extend, lambda error: None)
    queue.partition.dispatcher.add(consumer, queue.partition.state.shared[QUEUE_SUBSCRIPTION])
    queue.commit()
    return delivered
