"""Moves one queue's messages. The source gets an ack only for what the target has confirmed.

A message that the target cannot take yet is held. Requeueing it would change the order, and count toward a
delivery limit.

The source is RabbitMQ and the target is Plait ("inbound"), or the reverse. A `Task` is the mirror's work on one
queue, and a `Level` is a measurement of it: how many messages have moved, and how many still wait.
"""

from __future__ import annotations

import time
from concurrent.futures import Executor, Future
from typing import Any

from plait.mirror.amqp.connection import AmqpConnection, EncodedProperties, close
from plait.mirror.amqp.messages import Delivery, record_headers, to_returned
from plait.mirror.amqp.publisher import Publisher
from plait.mirror.context import Context
from plait.mirror.link import Level, MirrorError, Task
from plait.mirror.records import Record
from plait.mirror.storing import add_messages
from plait.mirror_protocol.operations import Inspect
from plait.wire.plural import plural

RETRY_S = 0.5
HELD_S_MAX = 600
"""The mover fails if the target takes nothing for this long.

That is below RabbitMQ's consumer timeout, which would requeue the messages again and again.
"""
IN_TRANSIT_S = 5.0
"""After this long without progress, the lag stops counting messages that left the queue but never arrived here.

They have presumably expired, or gone to other consumers.
"""


class QueueMover:
    def __init__(
        self,
        context: Context,
        task: Task,
        source: AmqpConnection,
        prefetch: int,
        publisher: Publisher | None,
        ttl_ms: int | None,
    ) -> None:
        """`publisher` publishes to RabbitMQ. It is None if the target is Plait."""
        self.task = task
        self._held: list[Delivery] = []
        """The deliveries that are not yet acknowledged, oldest first."""
        self._records: list[Record] = []
        """The leading deliveries of `_held`, converted to Plait's records."""
        self.held_bytes = 0
        self._context = context
        self._source = source
        self._prefetch = prefetch
        self._publisher = publisher
        self._ttl_ms = ttl_ms
        self._channel: Any = None
        self.consumer_tag = ""
        self._other_consumers = 0
        self.consumers_changed_s = time.monotonic()
        self.storing: Future[int] | None = None
        """The request to Plait that is in flight. Its result is the number of messages stored."""
        self._expected_total = 0
        """The highest recent sum of the messages that are copied, held here, or ready at the source.

        Any one sum can be too low, because it misses deliveries on their way from RabbitMQ to the mirror.
        """
        self._progress_s = time.monotonic()
        self._blocked_since_s: float | None = None
        self._retry_at_s = 0.0
        self.measure()  # starts the consumer

    def _consume(self) -> None:
        self._release()
        self._progress_s = time.monotonic()
        self._channel = self._source.channel()
        self._channel.basic_qos(prefetch_count=self._prefetch)
        self.consumer_tag = self._channel.basic_consume(self.task.name, self._on_message)

    def _on_message(self, channel: Any, method: Any, properties: EncodedProperties, body: bytes) -> None:
        if channel is not self._channel:  # a late delivery on a channel that `_release` has closed
            return
        self.held_bytes += len(body)
        self._held.append(
            Delivery(method.delivery_tag, method.exchange, method.routing_key, properties.encoded, body)
        )

    def step(self, pool: Executor) -> None:
        """Send the held messages to the target, and acknowledge those that it has confirmed.

        If the target is Plait, a thread of the pool stores one batch while the next is received, and a later step
        acknowledges it. If the target is RabbitMQ, this publishes and acknowledges at once.
        """
        if self._publisher is None:
            self._translate()
        if self.storing is not None and not self.storing.done():
            return
        self._await_store()
        if not self._held or not self._channel.is_open or time.monotonic() < self._retry_at_s:
            return
        if self._publisher is not None:
            self._acknowledge(self._publish(self._publisher))
        else:
            self.storing = pool.submit(add_messages, self._context, self.task, list(self._records))
            self.storing.add_done_callback(lambda _: self._source.wake())

    def _await_store(self) -> None:
        storing = self.storing
        if storing is not None:
            self.storing = None
            self._acknowledge(storing.result())

    def _publish(self, publisher: Publisher) -> int:
        count = publisher.publish([to_returned(delivery) for delivery in self._held])
        if not count:
            self._context.waits_for = f"{self.task.name} is full at {self._context.target.url}"
        return count

    def _translate(self) -> None:
        """Convert the new deliveries to records.

        The delivery tag is only a placeholder for a record's offset, which Plait's queue assigns.
        """
        name = self.task.name
        for delivery in self._held[len(self._records) :]:
            headers = record_headers(delivery, name, self._ttl_ms)
            self._records.append(Record(delivery.tag, None, delivery.body, headers, None))  # no key or timestamp

    def _acknowledge(self, count: int) -> None:
        """Acknowledge the first `count` held messages, which the target has. If it took none, plan a retry."""
        now_s = time.monotonic()
        if not count:
            self._retry_at_s = now_s + RETRY_S
            if not self._blocked_since_s:
                self._blocked_since_s = now_s
            if now_s - self._blocked_since_s > HELD_S_MAX:
                raise MirrorError(f"the target has taken no message for {HELD_S_MAX} s; start its consumers")
            return
        if self._blocked_since_s is not None:
            self._blocked_since_s = None
            self._context.waits_for = ""
        assert count <= len(self._held), "a message is held until the target has confirmed it"
        self.task.copied += count
        self._progress_s = now_s
        self._channel.basic_ack(self._held[count - 1].tag, multiple=True)
        self.held_bytes -= sum(len(delivery.body) for delivery in self._held[:count])
        del self._held[:count]
        del self._records[:count]

    def measure(self) -> Level:
        """Return the queue's lag. Also start the consumer if it is not running, as after a cancellation."""
        is_consuming = self._channel is not None and self._channel.is_open and bool(self._channel.consumer_tags)
        counts = self._source.inspect(self.task.name)
        if counts is None:
            self._context.notice(f"{self.task.name} no longer exists at the source")
            can_copy_held = self._held and self._channel.is_open
            return Level.of_queue(self.task.copied, len(self._held) if can_copy_held else 0)
        others = counts.consumer_count - 1 if is_consuming else counts.consumer_count
        if others != self._other_consumers:
            self._other_consumers = others
            self.consumers_changed_s = time.monotonic()
        if not is_consuming:
            self._consume()
        consumers_warning = f"it still has {plural(others, 'consumer')} at the source" if others > 0 else ""
        if not self._context.is_inbound:
            # The source is Plait. Unlike `counts`, its backlog includes delayed and unacknowledged messages.
            waiting = sum(partition.messages for partition in self._context.plait.run(Inspect(self.task.key)))
            return Level.of_queue(self.task.copied, waiting, consumers_warning)
        # The source is RabbitMQ, whose count has only the ready messages; see `_expected_total`.
        counted = self.task.copied + len(self._held) + counts.message_count
        is_stalled = time.monotonic() - self._progress_s > IN_TRANSIT_S
        self._expected_total = counted if is_stalled else max(counted, self._expected_total)
        return Level.of_queue(self.task.copied, self._expected_total - self.task.copied, consumers_warning)

    def _release(self) -> None:
        """Finish the request in flight and close the channel, so that the source requeues the held messages."""
        try:
            self._await_store()
        finally:
            if self._channel is not None:
                close(self._channel)
            self._channel = None
            self._held = []
            self.held_bytes = 0
            self._records = []

    def close(self) -> None:
        self._release()
        if self._publisher is not None:
            self._publisher.close()
