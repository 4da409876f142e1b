"""The blocking producer, which passes records to the event loop in batches."""

from __future__ import annotations

from collections import deque
from functools import partial
from types import TracebackType
from typing import Any, Unpack

from plait.blocking.portal import Inbox
from plait.blocking.wrapper import ContextWrapper, copy_doc
from plait.client.messages.delivery import DeliveryOptions
from plait.client.messages.types import Headers, encode_message
from plait.client.messages.values import Text, Value
from plait.client.network.connection import closed_error
from plait.client.publishing.accumulator import valid_timestamp
from plait.client.publishing.producer import Producer as AsyncProducer
from plait.client.runtime.event_loop import is_orderly

Record = bytes | tuple[Any, ...]
"""A value alone, or the arguments of `send`."""


class Producer(ContextWrapper[AsyncProducer]):
    __doc__ = AsyncProducer.__doc__

    _survives_fork = True

    def _prepare(self) -> None:
        self._inbox: Inbox[Record] = Inbox(self._own_portal, partial(_send_all, self._object))
        self._object._accumulator.drop_queued = self._inbox.clear

    @copy_doc(AsyncProducer.send)
    def send(
        self,
        value: Value | None,
        key: Text | None = None,
        headers: Headers | None = None,
        timestamp_ms: int | None = None,
        partition: int | None = None,
        **delivery: Unpack[DeliveryOptions],
    ) -> None:
        inner = self._inner
        if inner._accumulator.closed:
            raise closed_error()
        if type(value) is not bytes or key is not None or headers is not None or delivery:
            # The caller may modify these before the event loop reads them.
            value, key, headers = encode_message(value, key, headers, delivery)
        elif timestamp_ms is None and partition is None:
            self._inbox.put(value)
            return
        if timestamp_ms is not None:
            valid_timestamp(timestamp_ms)
        self._inbox.put((value, key, headers or None, timestamp_ms, partition))

    @copy_doc(AsyncProducer.flush)
    def flush(self) -> None:
        inner = self._inner
        self._inbox.wait()
        self._portal.call(inner.flush)

    @copy_doc(AsyncProducer.aclose)
    def close(self) -> None:
        if not self._inherited:
            try:
                self._inbox.wait()
            finally:
                self._end(self._object.aclose)
            self._object._raise_error()  # of records that were lost when the client closed

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is None:
            self.close()
            return
        if is_orderly(error):
            self._end(self._inbox.drain)
        super().__exit__(kind, error, traceback)


async def _send_all(producer: AsyncProducer, records: deque[Record]) -> None:
    while records:
        record = records.popleft()
        await (producer.send(*record) if isinstance(record, tuple) else producer.send(record))
        producer._accumulator.take_values(records)
