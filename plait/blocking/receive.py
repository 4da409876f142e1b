"""Blocking pull receive."""

from __future__ import annotations

from typing import Any, NoReturn

from plait.blocking.portal import Portal
from plait.blocking.wrapper import I, Wrapped, call, copy_doc
from plait.client.messages.types import Received
from plait.client.queues.receive import Receivable as AsyncReceivable
from plait.client.queues.receive import ReceivedMessage as AsyncReceivedMessage
from plait.client.runtime.durations import Duration
from plait.wire.errors import Closed


class ReceivedMessage(Received):
    __doc__ = AsyncReceivedMessage.__doc__
    __slots__ = ("_inner", "_own_portal", "_source", "deliveries", "receipt")

    def __init__(self, source: Wrapped[Any], inner: AsyncReceivedMessage) -> None:
        super().__init__(inner._record, inner.partition, inner._namespace)
        self._source, self._own_portal, self._inner = source, source._portal, inner
        self.deliveries, self.receipt = inner.deliveries, inner.receipt

    @property
    def _portal(self) -> Portal:
        if self._source._portal is not self._own_portal:
            raise Closed("This message belongs to the parent process; nothing was done. Settle it by its receipt.")
        return self._own_portal

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "A received message cannot be pickled. Pass its `value` and `receipt` to the other process."
        )

    ack = call(AsyncReceivedMessage.ack)
    nack = call(AsyncReceivedMessage.nack)
    reject = call(AsyncReceivedMessage.reject)
    extend = call(AsyncReceivedMessage.extend)


class Receivable(Wrapped[I]):
    """The pull methods of a queue or shared subscription."""

    _receive = call(AsyncReceivable.receive)
    ack = call(AsyncReceivable.ack)
    nack = call(AsyncReceivable.nack)
    reject = call(AsyncReceivable.reject)
    extend = call(AsyncReceivable.extend)

    @copy_doc(AsyncReceivable.receive)
    def receive(
        self, max_messages: int = 10, wait_s: Duration = 20, lease_s: Duration | None = None
    ) -> list[ReceivedMessage]:
        return [ReceivedMessage(self, each) for each in self._receive(max_messages, wait_s, lease_s)]
