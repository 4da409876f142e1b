"""Pull receive: messages whose leases outlive the connection, and receipts that settle them from any client."""

from __future__ import annotations

import base64
import json
from typing import NamedTuple

import anyio

from plait.client.messages.delivery import duration_ms
from plait.client.messages.leases import Lease, LeaseTracker, error_text, lease_lost
from plait.client.messages.types import Received
from plait.client.network.connection import Connection, Reply, ignore_reply
from plait.client.runtime.backoff import JitteredBackoff
from plait.client.runtime.durations import Duration, seconds
from plait.client.runtime.future import Future
from plait.wire.batch import Record, iterate_run
from plait.wire.errors import BadRequest, PlaitError, SettingInvalid
from plait.wire.native.fields import I31_MAX, NAME, U31, U63, text
from plait.wire.native.pinning import PinnedName
from plait.wire.native.requests.receive import (
    CancelReceive,
    Receive,
    ReceiveResponse,
    SettleReceived,
    read_received,
)
from plait.wire.native.responses import Ok, Settled

_RECEIPT = text(4_096)
"""Validator for an encoded receipt. JSON can take six characters for each byte of the subscription name."""


class _Receipt(NamedTuple):
    """Identifies one delivery of one message."""

    subscription: str
    cluster_id: str
    topic_id: int
    partition: int
    offset: int
    lease_id: int

    def encode(self) -> str:
        return base64.urlsafe_b64encode(json.dumps(self, separators=(",", ":")).encode()).decode().rstrip("=")

    @classmethod
    def decode(cls, receipt: str) -> _Receipt:
        try:
            values = json.loads(base64.urlsafe_b64decode(_RECEIPT(receipt) + "=="))
            checks = NAME, NAME, U63, U31, U63, U63
            return cls(*(check(value) for check, value in zip(checks, values, strict=True)))
        except (TypeError, ValueError):
            raise BadRequest(
                f"{receipt!r:.80} is not a receipt. Pass the unchanged `receipt` of a message from `receive`."
            ) from None


class ReceivedMessage(Received):
    """A message from `receive`. Settle it with these methods, or pass its `receipt` to any client.

    Its lease is not renewed automatically. An unsettled message is redelivered when the lease expires.
    """

    __slots__ = ("_in_transaction", "_receipt", "_source", "lease")

    def __init__(self, record: Record, lease: Lease, source: Receivable, receipt: _Receipt) -> None:
        super().__init__(record, lease.partition, lease.tracker.namespace)
        self.lease = lease
        self._source = source
        self._receipt = receipt
        self._in_transaction = False

    @property
    def receipt(self) -> str:
        """An opaque, URL-safe string that identifies this delivery. A redelivery has a new receipt."""
        return self._receipt.encode()

    @property
    def deliveries(self) -> int:
        """The delivery count, which is 1 on the first delivery."""
        return self.lease.deliveries

    async def ack(self) -> None:
        """Acknowledge the message and wait until the ack is durable. Raises LeaseLost if the lease has ended."""
        await self._source.ack(self.receipt)

    async def nack(self, delay_s: Duration = 0) -> None:
        """Requeue the message after `delay_s` seconds. Raises LeaseLost."""
        await self._source.nack(self.receipt, delay_s)

    async def reject(self, *, error: str | None = None) -> None:
        """Move the message to the dead-letter queue, or discard it if there is none. Raises LeaseLost."""
        await self._source.reject(self.receipt, error=error)

    async def extend(self, lease_s: Duration) -> None:
        """Make the lease end `lease_s` seconds from now. Raises LeaseLost."""
        await self._source.extend(self.receipt, lease_s)

    def reserve_settlement(self) -> bool:
        """Reserve the ack for a transaction. Return False if a transaction already has."""
        was_free, self._in_transaction = not self._in_transaction, True
        return was_free

    def mark_requeued(self) -> None:
        """Do nothing after an aborted transaction, because the broker reports the lost lease."""


class Receivable:
    """The pull methods of a queue or shared subscription."""

    name: str
    _connection: Connection
    _subscription: str

    async def receive(
        self, max_messages: int = 10, wait_s: Duration = 20, lease_s: Duration | None = None
    ) -> list[ReceivedMessage]:
        """Lease up to `max_messages` messages, waiting up to `wait_s` seconds for the first.

        Returns as soon as there are any, with at most 500 messages and about 1 MiB, or an empty list after the
        wait. The leases last `lease_s` seconds (by default the queue's `lease_ms`), even if this client closes.
        A cancelled call requeues its messages without counting the delivery.

        Raises InUse if the queue has an exclusive consumer, or BadRequest if it has `single_active_consumer`.
        """
        if type(max_messages) is not int or max_messages < 1:
            raise SettingInvalid(f"max_messages must be an integer of at least 1, got {max_messages!r}.")
        wait_ms = _milliseconds("wait_s", wait_s)
        lease_ms = 0 if lease_s is None else max(1, _milliseconds("lease_s", lease_s))
        connection = self._connection
        request_id = f"{connection.environment.random.getrandbits(96):024x}"
        try:
            response = await self._long_poll(request_id, min(max_messages, I31_MAX), lease_ms, wait_ms)
        except BaseException:
            if connection.up:
                connection.post(CancelReceive(self.name, request_id), ignore_reply)
            raise
        return self._messages(response)

    async def ack(self, receipt: str) -> None:
        """Acknowledge a message by its `receipt`, and wait until the ack is durable.

        Repeating a recent ack succeeds. Raises LeaseLost if the lease has ended, or BadRequest if the receipt is
        malformed or from another queue or subscription.
        """
        await self._settle(receipt, "ack")

    async def nack(self, receipt: str, delay_s: Duration = 0) -> None:
        """Requeue a message after `delay_s` seconds. See `ack` for errors."""
        await self._settle(receipt, "return", _milliseconds("delay_s", delay_s))

    async def reject(self, receipt: str, *, error: str | None = None) -> None:
        """Move a message to the dead-letter queue, or discard it if there is none.

        The dead letter carries `error` as `dead_letter_error`. See `ack` for errors.
        """
        await self._settle(receipt, "reject", error=error_text(error))

    async def extend(self, receipt: str, lease_s: Duration) -> None:
        """Make a message's lease end `lease_s` seconds from now. See `ack` for errors."""
        await self._settle(receipt, "extend", _milliseconds("lease_s", lease_s))

    async def _long_poll(self, request_id: str, max_messages: int, lease_ms: int, wait_ms: int) -> ReceiveResponse:
        """Send RECEIVE until it returns messages or the wait is over, retrying transient errors."""
        connection = self._connection
        backoff = JitteredBackoff(connection.environment.random)
        until_s = anyio.current_time() + wait_ms / 1000
        deadline_s = until_s + connection.deadline_s
        attempt = 0
        refusal: PlaitError | None = None
        while True:
            await connection.wait_until_up(min(connection.deadline_s, deadline_s - anyio.current_time()))
            wait_ms = max(0, round((until_s - anyio.current_time()) * 1000))
            request = Receive(self.name, self._subscription, request_id, attempt, max_messages, lease_ms, wait_ms)
            future: Future[Reply] = Future()
            connection.post(request, future.resolve)
            with anyio.move_on_after(deadline_s - anyio.current_time()):
                await future.wait_done()
            if not future.done:
                raise refusal or connection.unavailable(connection.deadline_s)
            reply = await future.wait()
            attempt += 1
            refusal = None if isinstance(reply, Ok) else reply
            if isinstance(reply, Ok):
                response = read_received(reply)
                if response.runs or anyio.current_time() + 0.001 >= until_s:  # the broker limits each wait
                    return response
            else:
                await _pause_before_retry(reply, backoff, deadline_s)

    def _messages(self, response: ReceiveResponse) -> list[ReceivedMessage]:
        connection, (cluster_id, topic_id, runs) = self._connection, response
        source = self._subscription, cluster_id, topic_id

        def send_nacks() -> None:  # of an aborted transaction; if they are lost, the leases expire
            for settlement in tracker.collect():
                for frame in settlement.frames() if connection.up else ():
                    ranges = [(lease_id, first, last) for lease_id, first, last in frame]
                    request = SettleReceived(self.name, *source, settlement.partition, "return", 0, ranges)
                    connection.post(request, ignore_reply)

        tracker = LeaseTracker(lambda: connection.before_write(send_nacks))
        tracker.source = PinnedName(self.name, cluster_id, topic_id).encode()
        tracker.subscription, tracker.namespace = self._subscription, connection.namespace
        messages = []
        for partition, each in runs:
            lease = tracker.grant(
                partition, each.lease_id, each.run.first_offset, each.run.count, each.deliveries, 0
            )
            messages += [
                ReceivedMessage(record, lease, self, _Receipt(*source, partition, record.offset, each.lease_id))
                for record in iterate_run(each.run)
            ]
        return messages

    async def _settle(self, receipt: str, action: str, span_ms: int = 0, error: str = "") -> None:
        subscription, cluster_id, topic_id, partition, offset, lease_id = _Receipt.decode(receipt)
        if subscription != self._subscription:
            origin = f"the subscription {subscription!r}" if subscription else "a queue"
            raise BadRequest(f"This receipt is from {origin}. Settle it where it was received.")
        ranges = [(lease_id, offset, offset)]
        request = SettleReceived(
            self.name, subscription, cluster_id, topic_id, partition, action, span_ms, ranges, error
        )
        if (await self._connection.request(lambda: request, Settled)).lost:
            raise lease_lost(partition, offset, action)


async def _pause_before_retry(error: PlaitError, backoff: JitteredBackoff, deadline_s: float) -> None:
    """Sleep before the next attempt, or raise `error` if it is permanent or the deadline is too close."""
    pause_s = max(error.retry_after_s, backoff.next_s())
    if not error.retriable or anyio.current_time() + pause_s >= deadline_s:
        raise error
    await anyio.sleep(pause_s)


def _milliseconds(name: str, duration: Duration) -> int:
    return duration_ms(name, seconds(duration), I31_MAX) or 0
