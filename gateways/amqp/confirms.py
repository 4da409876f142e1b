"""The outcomes of a channel's publishes: confirms, returns, and waiting while the broker cannot store them.

Outcomes are reported in publish order, so one `multiple` confirm covers all that committed together.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import trio

from gateways.amqp import frames, methods
from gateways.amqp.channel import Channel, ChannelState, all_done
from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.parser import Publish
from plait.wire.errors import NotFound, Overloaded, PermissionDenied, PlaitError, StorageFull
from replication.runtime.actor import Promise
from replication.runtime.turn import Stage

RETRY_MIN_S = 0.05
RETRY_MAX_S = 1.0

Store = Callable[[], Promise[int]]
"""Passes a message to the broker. The result is the number of copies stored."""


class _Pending:
    __slots__ = ("promise", "publish", "size_bytes", "store")

    def __init__(self, publish: Publish, store: Store, size_bytes: int, promise: Promise[int] | None) -> None:
        self.publish = publish
        self.store = store
        self.size_bytes = size_bytes
        self.promise = promise
        """None while the message waits behind one that is being retried."""


class PublishTracker(ChannelState):
    def __init__(self, channel: Channel) -> None:
        super().__init__(channel)
        self.confirming = False
        self._pending: deque[_Pending] = deque()
        self._reported = 0
        """The number of the last publish whose confirm was sent."""
        self._idle: Promise[None] | None = None
        self._retrying: trio.CancelScope | None = None

    def add(self, publish: Publish, store: Store, size_bytes: int) -> None:
        promise = store() if self._retrying is None else None
        self._pending.append(_Pending(publish, store, size_bytes, promise))
        self.channel.session.hold(size_bytes)
        if promise is not None and len(self._pending) == 1:
            promise.then(self._on_oldest_done)

    def in_flight(self) -> Promise[None] | None:
        if self._pending and self._idle is None:
            self._idle = Promise()
        return self._idle

    def close(self) -> None:
        """Stop tracking. The broker still stores the messages that it has."""
        if self._retrying is not None:
            self._retrying.cancel()
        size_bytes = sum(pending.size_bytes for pending in self._pending)
        self._pending.clear()
        self._release(size_bytes)

    def _on_oldest_done(self, _: Promise[int]) -> None:
        if not self.channel.session.env.turn.defer(Stage.ACTORS, self._report):  # the rest of its batch follows
            self._report()

    def _report(self) -> None:
        """Report the outcomes that are known, and watch the oldest publish that remains."""
        waiting, stored, size_bytes = self._pending, 0, 0
        try:
            while waiting and (promise := waiting[0].promise) is not None:
                if not promise.done:
                    promise.then(self._on_oldest_done)
                    break
                if _should_retry(promise.error):
                    self._retrying = trio.CancelScope()
                    self.channel.session.env.tasks.spawn("amqp publish retry", self._retry, self._retrying)
                    break
                pending = waiting.popleft()
                size_bytes += pending.size_bytes
                if promise.error is not None:
                    earlier, stored = stored, 0
                    self._confirm(earlier, True)
                    self._refuse(pending.publish, promise.error)
                    continue
                if not promise.value and pending.publish.method.mandatory:
                    self._confirm(stored, True)  # some clients attribute a return to the next confirm
                    self._return(pending.publish)
                    self._confirm(1, True)
                    stored = 0
                else:
                    stored += 1
            self._confirm(stored, True)
        except Exception as error:  # `explain` logs a bug, which closes only this connection
            self.channel.fail(error, methods.BasicPublish)
        self._release(size_bytes)

    def _release(self, size_bytes: int) -> None:
        self.channel.session.unhold(size_bytes)
        if self._idle is not None and not self._pending:
            idle, self._idle = self._idle, None
            idle.resolve(None)

    def _confirm(self, count: int, stored: bool) -> None:
        if count and self.confirming:
            self._reported += count
            self.channel.write([frames.confirm(self.channel.number, stored, self._reported, count > 1)])

    def _return(self, publish: Publish) -> None:
        method = methods.BasicReturn(
            Code.NO_ROUTE, "NO_ROUTE", publish.method.exchange, publish.method.routing_key
        )
        self.channel.send_content(method, publish.properties, publish.body)

    def _refuse(self, publish: Publish, error: Exception) -> None:
        """Send basic.nack, or raise the error that closes the channel."""
        exchange = publish.method.exchange
        if isinstance(error, NotFound) and exchange:
            raise self.channel.not_found("exchange", exchange)
        if isinstance(error, PermissionDenied) and error.details.get("internal"):
            reason = f"cannot publish to internal {self.channel.describe('exchange', exchange)}"
            raise AmqpError(Code.ACCESS_REFUSED, reason)
        if not (isinstance(error, PlaitError) and error.retriable):
            raise error
        if not self.confirming:
            cause = self.channel.broker.names.text(error.message)
            prefix = "a message was refused" if self.channel.transaction is None else "partial tx completion"
            raise AmqpError(Code.PRECONDITION_FAILED, f"{prefix}: {cause}")
        self._confirm(1, False)

    async def _retry(self, scope: trio.CancelScope) -> None:
        """Retry the oldest message until it has an outcome, then resend those behind it."""
        session = self.channel.session
        with scope:
            try:
                while self._pending and (error := _error_to_retry(self._pending[0])):
                    oldest = self._pending[0]
                    if isinstance(error, Overloaded | StorageFull):
                        session.block(self, _blocked_reason(error))
                    delay_s = min(max(error.retry_after_s, RETRY_MIN_S), RETRY_MAX_S)
                    await session.env.clock.sleep_until(session.env.clock.monotonic_ns() + round(delay_s * 1e9))
                    oldest.promise = oldest.store()
                    await all_done([oldest.promise]).wait()
                with session.env.turn:
                    self._retrying = None
                    for pending in self._pending:
                        if pending.promise is None or _error_to_retry(pending):
                            pending.promise = pending.store()
                    session.unblock(self)
                    self._report()
            except Exception as failure:  # a bug must close only this connection
                self.channel.fail(failure, methods.BasicPublish)
        if scope.cancel_called:
            session.unblock(self)


def _should_retry(error: Exception | None) -> bool:
    """A full queue refuses by its policy, and a message that some queues have stored would be duplicated."""
    if error is None or not isinstance(error, PlaitError) or not error.retriable:
        return False
    return error.details.get("reason") != "backlog" and not error.details.get("copies")


def _error_to_retry(pending: _Pending) -> PlaitError | None:
    error = pending.promise.error if pending.promise is not None else None
    return error if isinstance(error, PlaitError) and _should_retry(error) else None


def _blocked_reason(error: PlaitError) -> str:
    if isinstance(error, StorageFull):
        return "low on disk"
    return "low on memory" if error.details.get("reason") == "memory" else "overloaded"
