"""Blocking transactions."""

from __future__ import annotations

from functools import partial
from types import TracebackType
from typing import Unpack

from plait.blocking.consumer import Leased
from plait.blocking.destinations import Queue, Topic
from plait.blocking.reader import Subscription
from plait.blocking.receive import ReceivedMessage
from plait.blocking.wrapper import ContextWrapper, call, copy_doc
from plait.client.messages.delivery import DeliveryOptions
from plait.client.messages.types import Headers
from plait.client.messages.values import Text, Value
from plait.client.transaction import Transaction as AsyncTransaction


class Transaction(ContextWrapper[AsyncTransaction]):
    __doc__ = AsyncTransaction.__doc__

    commit = call(AsyncTransaction.commit)
    abort = call(AsyncTransaction.abort)

    @property
    def name(self) -> str:
        """The transactional id."""
        return self._object.name

    @copy_doc(AsyncTransaction.publish)
    def publish(
        self,
        to: Queue | Topic,
        value: Value | None,
        *,
        key: Text | None = None,
        headers: Headers | None = None,
        timestamp_ms: int | None = None,
        partition: int | None = None,
        **delivery: Unpack[DeliveryOptions],
    ) -> None:
        publish = partial(self._inner.publish, key=key, headers=headers, timestamp_ms=timestamp_ms, **delivery)
        self._portal.call(partial(publish, to._inner, value, partition=partition))

    @copy_doc(AsyncTransaction.ack)
    def ack(self, message: Leased | ReceivedMessage) -> None:
        _ = message._portal  # raises if the message belongs to the parent process
        self._portal.call(self._inner.ack, message._inner)

    @copy_doc(AsyncTransaction.commit_position)
    def commit_position(self, subscription: Subscription) -> None:
        self._portal.call(self._inner.commit_position, subscription._inner)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is None and not self._object._ended:
            self.commit()  # raises Closed if it can no longer commit
        else:
            super().__exit__(kind, error, traceback)
