"""The AMQP load of one round: a pika publisher with confirms and a consumer with acks for each node.

AMQP does not confirm acks and its publishers are not idempotent, so duplicates are allowed. Losses are not.
"""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Sequence
from functools import partial

import pika
import trio
from pika.adapters.blocking_connection import BlockingChannel
from pika.adapters.utils.connection_workflow import AMQPConnectorException
from pika.exceptions import AMQPError

from tests.chaos.events import Events

PAUSE_S = 0.05
"""Between two publishes of a client, and before it reconnects."""
HEARTBEAT_S = 5
PREFETCH = 10
PERSISTENT = pika.BasicProperties(delivery_mode=2)


class AmqpLoad:
    def __init__(self, name: str, events: Events) -> None:
        self.name = name
        """Of the queue, and of the direct exchange that routes to it."""
        self.confirmed: set[bytes] = set()
        self.acked: set[bytes] = set()
        self._sent: set[bytes] = set()
        self._events = events
        self._numbers = itertools.count()
        self._stop_publishing, self._stop_consuming = threading.Event(), threading.Event()
        self._publishers_ended: list[trio.Event] = []

    def start(self, nursery: trio.Nursery, addresses: Sequence[str]) -> None:
        for first in range(len(addresses)):
            rotated = [*addresses[first:], *addresses[:first]]
            self._publishers_ended.append(ended := trio.Event())
            nursery.start_soon(self._run, self._publish, rotated, self._stop_publishing, ended)
            nursery.start_soon(self._run, self._consume, rotated, self._stop_consuming, trio.Event())

    async def check(self, tell: Callable[[str], None]) -> None:
        """Stop publishing, and wait until every confirmed message has been acked. `tell` gets the progress."""
        self._stop_publishing.set()
        tell("publishers wait for confirms")
        for ended in self._publishers_ended:
            await ended.wait()
        while missing := self.confirmed - self.acked:
            tell(f"{min(missing)!r} is lost, as one of {len(missing)} confirmed messages")
            await trio.sleep(PAUSE_S)
        self._stop_consuming.set()
        if unknown := self.acked - self._sent:
            self._events.break_promise(f"an AMQP consumer received {min(unknown)!r}, which was never published")
        if not self.confirmed:
            self._events.break_promise("no AMQP publish was confirmed")

    async def _run(
        self,
        work: Callable[[BlockingChannel], None],
        addresses: Sequence[str],
        stop: threading.Event,
        ended: trio.Event,
    ) -> None:
        """Run `work` in a thread, and move to the next node after an error."""
        try:
            for address in itertools.cycle(addresses):
                if stop.is_set():
                    break
                try:
                    await trio.to_thread.run_sync(partial(self._connected, work, address), abandon_on_cancel=True)
                except (AMQPError, AMQPConnectorException) as error:
                    self._events.reached(f"AMQP {type(error).__name__}")
                    self._events.note("amqp", address, repr(error))
                    await trio.sleep(PAUSE_S)
        finally:
            stop.set()
            ended.set()

    def _connected(self, work: Callable[[BlockingChannel], None], address: str) -> None:
        with pika.BlockingConnection(
            pika.URLParameters(f"amqp://{address}?heartbeat={HEARTBEAT_S}")
        ) as connection:
            channel = connection.channel()
            channel.exchange_declare(self.name, durable=True)
            channel.queue_declare(self.name, durable=True)
            channel.queue_bind(self.name, self.name, "key")
            work(channel)

    def _publish(self, channel: BlockingChannel) -> None:
        channel.confirm_delivery()
        while not self._stop_publishing.wait(PAUSE_S):
            body = f"{self.name}/{next(self._numbers)}".encode()
            self._sent.add(body)
            channel.basic_publish(self.name, "key", body, PERSISTENT)
            self.confirmed.add(body)

    def _consume(self, channel: BlockingChannel) -> None:
        channel.basic_qos(prefetch_count=PREFETCH)
        for method, _, body in channel.consume(self.name, inactivity_timeout=PAUSE_S):
            if self._stop_consuming.is_set():
                return
            if method is None:
                continue
            if method.delivery_tag % 10 == 0 and not method.redelivered:
                channel.basic_nack(method.delivery_tag)
            else:
                self.acked.add(body)
                channel.basic_ack(method.delivery_tag)
