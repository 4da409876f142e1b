"""Sends this node's messages for temporary queues, in order and once, until a queue has an accumulator."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from itertools import islice

from msgspec import msgpack

from node.broker.exchanges.temporary_queues import (
    CHANNEL,
    DeliverDirectly,
    DeliveredDirectly,
    TemporaryQueues,
    node_of_queue,
)
from node.broker.service import BrokerContext, BrokerService
from node.routing.accumulator import (
    WAITING_BYTES_MAX,
    WAITING_MESSAGE_BYTES,
    Accumulators,
    WaitingMessage,
    too_many_waiting_error,
)
from node.routing.pipelining import BATCH_BYTES, BATCH_RECORDS
from plait.wire.errors import PlaitError

RETRY_MS = 100


class TemporarySender(BrokerService):
    def __init__(self, context: BrokerContext, queues: TemporaryQueues, accumulators: Accumulators) -> None:
        super().__init__(context)
        self._queues, self._accumulators = queues, accumulators
        self.waiting: dict[str, deque[WaitingMessage]] = {}
        self._waiting_bytes: dict[str, int] = {}
        self._number = self._metadata.incarnation << 40
        self._unanswered: dict[int, dict[int, None]] = {}  # by node

    def put(self, queue: str, message: WaitingMessage) -> None:
        if queue in self.waiting:
            self._wait(queue, message)
        elif (topic := self._catalogue.topic(queue)) is not None and topic.groups[0] in self._accumulators:
            self._accumulators.of(topic, 0).put(message)
        elif self._queues.deliver(queue, message.body, message.key, message.headers):
            message.resolve(1)
        else:
            self.waiting[queue] = deque([message])
            self._waiting_bytes[queue] = _held_bytes(message)
            self._tasks.spawn("temporary queue", self._send, queue, self.waiting[queue])

    def _wait(self, queue: str, message: WaitingMessage) -> None:
        if self._waiting_bytes[queue] > WAITING_BYTES_MAX:
            if message.flow is None:
                message.reject(too_many_waiting_error(queue))
                return
            message.flow.on_wait(too_many_waiting_error(queue), message)
        self.waiting[queue].append(message)
        self._waiting_bytes[queue] += _held_bytes(message)

    async def _send(self, queue: str, waiting: deque[WaitingMessage]) -> None:
        node = node_of_queue(queue)
        may_exist = self._catalogue.topic(queue) is not None or self._queues.may_be_deferred(queue)
        is_direct = may_exist and node != self._metadata.node_id
        while waiting and is_direct:
            is_direct = self._peers.is_up(node) and await self._deliver_some(node, queue, waiting)
        while self._catalogue.topic(queue) is None and not all(each.done for each in waiting):
            try:
                await self._metadata.read_barrier(queue)
                break
            except PlaitError as error:
                for each in (each for each in waiting if each.flow is None or not error.retriable):
                    each.reject(error)
                await self._clock.sleep_ms(RETRY_MS)
        topic = self._catalogue.topic(queue)
        del self._waiting_bytes[queue]
        for each in (each for each in self.waiting.pop(queue) if not each.done):
            self._accumulators.of(topic, 0).put(each) if topic else each.resolve(0)

    async def _deliver_some(self, node: int, queue: str, waiting: deque[WaitingMessage]) -> bool:
        """Return whether the consumer took all that were sent."""
        largest_bytes = max(each.size_bytes for each in islice(waiting, BATCH_RECORDS))
        sent = list(islice(waiting, min(BATCH_RECORDS, 1 + BATCH_BYTES // largest_bytes)))
        payload = msgpack.encode([(each.body, each.key, each.headers) for each in sent])
        number = self._number = self._number + 1
        unanswered, taken = self._unanswered.setdefault(node, {}), None
        unanswered[number] = None
        while not self._queues.is_lost(node):
            with suppress(PlaitError):
                request = DeliverDirectly(queue, number, oldest_unanswered=next(iter(unanswered)))
                head, _ = await self._peers.call(node, CHANNEL, request.to_head(), [payload]).wait()
                taken = DeliveredDirectly.from_head(head).count
                break
            await self._clock.sleep_ms(RETRY_MS)
        del unanswered[number]
        for message in sent[:taken]:
            self._waiting_bytes[queue] -= _held_bytes(message)
            waiting.popleft().resolve(int(taken is not None))
        return taken == len(sent)


def _held_bytes(message: WaitingMessage) -> int:
    return message.size_bytes + WAITING_MESSAGE_BYTES
