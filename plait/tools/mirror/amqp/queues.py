"""Moves one queue's messages. The source gets an ack only for what the target has confirmed.

A message that the target cannot take yet is held. Requeueing it would change the order, and count toward a
delivery limit.

The source is RabbitMQ and the target is Plait ("inbound"), or the reverse. A `Task` is the mirror's work on one
queue, and a `Level` is a measurement of it: how many messages have moved, and how many still wait.
"""

from __future__ import annotations

import time
from concurrent.futures import Executor, Future
from dataclasses import replace
from typing import Any

from pika import exceptions

from plait.common.plural import plural
from plait.tools.mirror.amqp.connection import ACCESS_REFUSED, AmqpConnection, EncodedProperties, close, is_missing
from plait.tools.mirror.amqp.messages import DELIVERY_COUNTS, Delivery, as_published, has_own_ttl, record_headers
from plait.tools.mirror.amqp.target_queue import TargetQueue
from plait.tools.mirror.amqp.topology import Queue
from plait.tools.mirror.context import Context
from plait.tools.mirror.link import Level, MirrorError, Task
from plait.tools.mirror.queue_accounts import DELAYED, HELD_BY_CLIENTS
from plait.tools.mirror.records import Record
from plait.tools.mirror.storing import add_messages
from plait.wire.mirror.operations import Inspect

RETRY_S = 0.5
HELD_S_MAX = 600
"""If the target takes nothing for this long, the mover returns its messages, and waits for the target to shrink.

That is below RabbitMQ's consumer timeout, which would requeue the messages again and again.
"""
IN_TRANSIT_S = 5.0
"""After this long without progress, the lag stops counting messages that left the queue but never arrived here.

They have presumably expired, or gone to other consumers.
"""
RETURN_S = 65.0
"""Plait requeues the messages of a lost connection within this time, also if its node has only gone silent."""
RETURNING = "Plait has yet to requeue the messages of the mirror's last connection, which must go first"
OWN_TTLS = "only the source has consumers, and its messages have a TTL"


class QueueMover:
    def __init__(
        self,
        context: Context,
        task: Task,
        source: AmqpConnection,
        queue: Queue,
        prefetch: int,
        target: TargetQueue,
    ) -> None:
        """`queue` describes the source. The first `measure` starts the consumer."""
        self.target = target
        self.task = task
        self._held: list[Delivery] = []
        """The deliveries that are not yet acknowledged, oldest first."""
        self._records: list[Record] = []
        """The leading deliveries of `_held`, converted to Plait's records."""
        self.held_bytes = 0
        self._context = context
        self._source = source
        self._prefetch = prefetch
        counts_deliveries = queue.type != "classic" or "x-delivery-limit" in queue.arguments
        self._added_headers = DELIVERY_COUNTS if counts_deliveries else ()
        self._has_one_active_consumer = bool(queue.setting("single-active-consumer"))
        self._channel: Any = None
        self.consumer_tag = ""
        self.other_consumers = 0
        self._counts: Any = None
        """What the source last told of the queue, or None if it lacks it."""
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
        self._full_count: int | None = None
        """How many messages the target had when the mover gave up on it, or None if it has not."""
        self._own_ttl_hold = ""
        """Why a message with its own TTL must stay at the source, or ""."""
        self._has_met_own_ttl = False
        """Whether such a message has arrived since there is a reason."""
        self._returned_by_s = time.monotonic() + RETURN_S if task.follows_connection else 0.0
        """Until when messages that the source counts as held may be the mirror's own."""

    def _consume(self) -> str:
        """Start the consumer. Return why that is not possible yet, or ""."""
        self._release()
        self._progress_s = time.monotonic()
        self._channel = self._source.channel()
        self._channel.basic_qos(prefetch_count=self._prefetch)
        try:
            self.consumer_tag = self._channel.basic_consume(self.task.name, self._on_message)
        except exceptions.ChannelClosedByBroker as error:
            if error.reply_code == ACCESS_REFUSED and "exclusive" in error.reply_text:
                return "it has an exclusive consumer at the source"
            if not is_missing(error):  # otherwise it has just expired
                raise
        return ""

    def _on_message(self, channel: Any, method: Any, properties: EncodedProperties, body: bytes) -> None:
        if channel is not self._channel:  # a late delivery on a channel that `_release` has closed
            return
        self.held_bytes += len(body)
        published = as_published(properties.encoded, self._added_headers)
        self._held.append(Delivery(method.delivery_tag, method.exchange, method.routing_key, published, body))

    def step(self, pool: Executor) -> None:
        """Send the held messages to the target, and acknowledge those that it has confirmed.

        If the target is Plait, a thread of the pool stores one batch while the next is received, and a later step
        acknowledges it. If the target is RabbitMQ, this publishes and acknowledges at once.
        """
        if self._context.is_inbound:
            self._translate()
        if self.storing is not None and not self.storing.done():
            return
        self._await_store()
        if not self._held or not self._channel.is_open or time.monotonic() < self._retry_at_s:
            return
        if self._own_ttl_hold and any(map(has_own_ttl, self._held)):
            self._has_met_own_ttl = True
            self._release()
            return
        self.target.renew()
        if not self._context.is_inbound:
            self._acknowledge(self.target.publish(self._held))
        else:
            self.storing = pool.submit(add_messages, self._context, self.task, list(self._records))
            self.storing.add_done_callback(lambda _: self._source.wake())

    def _await_store(self) -> None:
        storing = self.storing
        if storing is not None:
            self.storing = None
            self._acknowledge(storing.result())

    def _translate(self) -> None:
        """Convert the new deliveries to records.

        The delivery tag is only a placeholder for a record's offset, which Plait's queue assigns.
        """
        name = self.task.name
        for delivery in self._held[len(self._records) :]:
            headers = record_headers(delivery, name)
            self._records.append(Record(delivery.tag, None, delivery.body, headers, None))  # no key or timestamp

    def _acknowledge(self, count: int) -> None:
        """Acknowledge the first `count` held messages, which the target has. If it took none, plan a retry."""
        now_s = time.monotonic()
        if not count:
            self._retry_at_s = now_s + RETRY_S
            if not self._blocked_since_s:
                self._blocked_since_s = now_s
            return
        self._blocked_since_s = None
        assert count <= len(self._held), "a message is held until the target has confirmed it"
        self.task.copied += count
        self._progress_s = now_s
        self._channel.basic_ack(self._held[count - 1].tag, multiple=True)
        self.held_bytes -= sum(len(delivery.body) for delivery in self._held[:count])
        del self._held[:count]
        del self._records[:count]

    def count_consumers(self) -> None:
        """Update `other_consumers`, and find out how many messages are ready at the source."""
        self._counts = self._source.inspect(self.task.name)
        others = 0 if self._counts is None else self._counts.consumer_count
        if self._is_consuming:
            others = max(0, others - 1)
        if others != self.other_consumers:
            self.other_consumers = others
            self.consumers_changed_s = time.monotonic()

    @property
    def _is_consuming(self) -> bool:
        return self._channel is not None and self._channel.is_open and bool(self._channel.consumer_tags)

    def measure(self, hold: str, own_ttl_hold: str) -> Level:
        """Return the lag as of `count_consumers`. Also start the consumer, or stop it if there is a `hold`.

        `own_ttl_hold` stops it only at a message that has its own TTL.
        """
        self.target.renew()
        if self._counts is None:
            self._context.notice(f"{self.task.name} no longer exists at the source")
            can_copy_held = self._held and self._channel.is_open
            return Level.of_queue(self.task.copied, len(self._held) if can_copy_held else 0)
        only_source_has_consumers = self.other_consumers > 0 and not self.target.count_consumers()
        self._own_ttl_hold = OWN_TTLS if only_source_has_consumers else own_ttl_hold
        self._has_met_own_ttl = self._has_met_own_ttl and bool(self._own_ttl_hold)
        cause = hold or (self._own_ttl_hold if self._has_met_own_ttl else self._wait_for_room())
        if cause:
            self._release()
        elif not self._is_consuming:
            cause = self._wait_for_returns() or self._consume()
        others = self.other_consumers
        gets_nothing = self._counts.message_count and not self._held  # a quorum queue hides waiting consumers
        if self._has_one_active_consumer and (others or gets_nothing):
            cause = cause or "another consumer is the single active one at the source"
        if self._held:
            cause = cause or self.task.target_refusal
        objection = f"it still has {plural(others, 'consumer')} at the source" if others else ""
        if self._context.is_inbound:
            return Level.of_queue(self.task.copied, self._waiting_in_rabbitmq(), objection, cause)
        # The source is Plait. Unlike AMQP's count, its backlog includes delayed and unacknowledged messages.
        statuses = self._context.plait.run(Inspect(self.task.key))
        waiting = sum(status.messages for status in statuses)
        delayed = sum(status.delayed for status in statuses)
        if delayed:
            cause = f"{cause}; and some are delayed" if cause else DELAYED
        elif waiting and not self._held and not self._counts.message_count:
            cause = cause or HELD_BY_CLIENTS
        level = Level.of_queue(self.task.copied, waiting, objection, cause)
        return replace(level, ends_by_itself=cause == RETURNING)

    def _wait_for_returns(self) -> str:
        """On the way back, return why newer messages would overtake some that the mirror has held, or ""."""
        if self._context.is_inbound or self.other_consumers or time.monotonic() > self._returned_by_s:
            return ""
        if any(status.leased for status in self._context.inspect_queue(self.task.name)):
            return RETURNING
        self._returned_by_s = 0.0
        return ""

    def is_held_by(self, own_ttl_hold: str) -> bool:
        return self._has_met_own_ttl and self._own_ttl_hold == own_ttl_hold

    def _waiting_in_rabbitmq(self) -> int:
        """RabbitMQ's count has only the ready messages; see `_expected_total`."""
        counted = self.task.copied + len(self._held) + self._counts.message_count
        is_stalled = time.monotonic() - self._progress_s > IN_TRANSIT_S or not self._is_consuming
        self._expected_total = counted if is_stalled else max(counted, self._expected_total)
        return self._expected_total - self.task.copied

    def _wait_for_room(self) -> str:
        """Return why the mover must not hold messages, if the target has been full for too long."""
        blocked_since_s = self._blocked_since_s
        has_timed_out = bool(self._held) and not self._is_consuming  # RabbitMQ's consumer timeout may be shorter
        if blocked_since_s is not None and (has_timed_out or time.monotonic() - blocked_since_s > HELD_S_MAX):
            self._blocked_since_s = None
            self._prefetch = 1  # so that the next wait uses up no more deliveries of the same messages
            self._full_count = self.target.count_ready()
            if not self._full_count:  # no consumer can end this wait
                raise MirrorError(f"the target takes no message: {self.task.target_refusal}")
        if self._full_count is not None and self.target.count_ready() < self._full_count:
            self._full_count = None
        return "" if self._full_count is None else f"{self.task.target_refusal}; start its consumers"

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
        self.target.close()
