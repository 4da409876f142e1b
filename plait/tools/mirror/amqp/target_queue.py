"""The queue to which a `QueueMover` moves messages, as far as AMQP can tell about it."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Sequence

from plait.tools.mirror.amqp.connection import AmqpConnection
from plait.tools.mirror.amqp.messages import Delivery, to_returned
from plait.tools.mirror.amqp.publisher import Publisher
from plait.tools.mirror.amqp.rabbitmq import RabbitMq
from plait.tools.mirror.amqp.room import Room
from plait.tools.mirror.amqp.streams import REPLICATED_COUNT_S
from plait.tools.mirror.amqp.topology import Queue
from plait.tools.mirror.context import Context
from plait.tools.mirror.link import Task
from plait.wire.mirror.queue_rules import QueueRules


class TargetQueue:
    def __init__(self, context: Context, task: Task, connection: AmqpConnection, rabbitmq: RabbitMq) -> None:
        self.rules = QueueRules()
        self.in_rabbitmq = Queue(task.name)
        """On the way back, what RabbitMQ last listed. The link keeps this and `rules` current."""
        self._context = context
        self._task = task
        self._connection = connection
        self._rabbitmq = rabbitmq
        self._publisher: Publisher | None = None
        self._room = Room()
        self._uncounted: deque[float] = deque()
        """When each message was sent that a quorum queue's count may still lack."""

    def count_ready(self) -> int:
        counts = self._connection.inspect(self._task.name)
        return 0 if counts is None else int(counts.message_count)

    def count_consumers(self) -> int:
        counts = self._connection.inspect(self._task.name)
        return 0 if counts is None else int(counts.consumer_count)

    def renew(self) -> None:
        """Declare a queue that expires, so that it outlives the messages that are stored next."""
        if self.rules.expires_ms is not None:
            began_s = time.monotonic()
            if self._connection.inspect(self._task.name) is not None and self._context.is_inbound:
                self._task.expires_at_s = began_s + self.rules.expires_ms / 1_000

    def publish(self, deliveries: Sequence[Delivery]) -> int:
        """On the way back, send the first messages that fit, and return how many RabbitMQ has confirmed."""
        if self._publisher is None:
            may_reject = not self.rules.drops_when_full and self.rules.has_length_limit
            self._publisher = Publisher(self._connection, self._task.name, may_reject)
        if not self.rules.has_length_limit:
            return self._send(self._publisher, deliveries)
        sizes = [len(delivery.body) for delivery in deliveries]
        present = self._count_present()
        fitting = None if present is None else self._room.count_fitting(self.in_rabbitmq, present, sizes)
        if fitting is None:
            self._task.target_refusal = "it has a length limit, and RabbitMQ does not tell its current size"
            return 0
        count = self._send(self._publisher, deliveries[:fitting])
        self._room.on_sent(sizes[:count])
        if self.in_rabbitmq.type == "quorum" and self.rules.drops_when_full:
            self._uncounted.extend([time.monotonic()] * count)
        return count

    def _count_present(self) -> int | None:
        """Return how many messages take room, at most. A held one does if its return would drop another."""
        ready = self.count_ready()
        if not self.rules.drops_when_full:
            return ready
        while self._uncounted and time.monotonic() - self._uncounted[0] > REPLICATED_COUNT_S:
            self._uncounted.popleft()
        counted = self._rabbitmq.count_messages(self._task.name)
        if counted is None:
            return ready if self._context.job.force else None
        return max(ready, counted + len(self._uncounted))

    def _send(self, publisher: Publisher, deliveries: Sequence[Delivery]) -> int:
        # Plait keeps a transient message through a restart, and of RabbitMQ's queues only a classic one does not.
        as_persistent = self.in_rabbitmq.type == "classic"
        messages = [to_returned(delivery, as_persistent) for delivery in deliveries]
        count = publisher.publish(messages) if messages else 0
        self._task.target_refusal = "" if count else f"it is full at {self._context.target.url}"
        return count

    def close(self) -> None:
        if self._publisher is not None:
            self._publisher.close()
