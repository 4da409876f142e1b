"""Blocking queue consumers and their messages."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from types import TracebackType
from typing import NoReturn

from plait.blocking.portal import Inbox, Portal
from plait.blocking.wrapper import ContextWrapper, call, copy_doc
from plait.client.messages.leases import error_text
from plait.client.messages.types import Leased as AsyncLeased
from plait.client.messages.types import Received
from plait.client.queues.consumer import Consumer as AsyncConsumer
from plait.client.runtime.durations import Duration


class Leased(Received):
    __doc__ = AsyncLeased.__doc__
    __slots__ = ("_consumer", "_inner")

    def __init__(self, inner: AsyncLeased, consumer: Consumer) -> None:
        super().__init__(inner._record, inner.partition, inner.lease.tracker.namespace)
        self._inner = inner
        self._consumer = consumer

    @property
    def deliveries(self) -> int:
        """The delivery count, which is 1 on the first delivery."""
        return self._inner.deliveries

    @property
    def _portal(self) -> Portal:
        return self._consumer._portal

    def __reduce__(self) -> NoReturn:
        raise TypeError("A leased message cannot be pickled. Pass its `value` to the other process.")

    ack = call(AsyncLeased.ack)
    nack = call(AsyncLeased.nack)
    reject = call(AsyncLeased.reject)
    extend = call(AsyncLeased.extend)

    @copy_doc(AsyncLeased.ack_soon)
    def ack_soon(self, *, up_to: bool = False) -> None:
        self._consumer._put(partial(self._inner.ack_soon, up_to=True) if up_to else self._inner.ack_soon)

    @copy_doc(AsyncLeased.nack_soon)
    def nack_soon(self, delay_s: Duration = 0, *, up_to: bool = False) -> None:
        self._consumer._put(partial(self._inner.nack_soon, delay_s, up_to=up_to))

    @copy_doc(AsyncLeased.reject_soon)
    def reject_soon(self, *, error: str | None = None, up_to: bool = False) -> None:
        self._consumer._put(partial(self._inner.reject_soon, error=error_text(error), up_to=up_to))


class Consumer(ContextWrapper[AsyncConsumer]):
    __doc__ = AsyncConsumer.__doc__

    start = call(AsyncConsumer.start)
    claim = call(AsyncConsumer.claim)

    def _prepare(self) -> None:
        self._inbox: Inbox[Callable[[], None]] = Inbox(self._own_portal, _run)

    def __iter__(self) -> Iterator[Leased]:
        return self

    def __next__(self) -> Leased:
        inner = self._inner
        while True:
            # This thread takes the message, so that Ctrl-C during the wait cannot lose one.
            attachment = None if inner._stopped else inner._attachment
            if attachment is not None and (message := attachment.take(time.monotonic())):  # asyncio's clock
                return Leased(message, self)
            if not self._portal.call(inner._wait_for_message):
                raise StopIteration

    @copy_doc(AsyncConsumer.stop)
    def stop(self) -> None:
        self._object.stop()

    @copy_doc(AsyncConsumer.release_soon)
    def release_soon(self, message: Leased) -> None:
        self._put(partial(self._inner.release_soon, message._inner))

    @copy_doc(AsyncConsumer.pause)
    def pause(self) -> None:
        self._put(self._inner.pause)
        self._inbox.wait()

    @copy_doc(AsyncConsumer.resume)
    def resume(self) -> None:
        self._put(self._inner.resume)
        self._inbox.wait()

    @copy_doc(AsyncConsumer.postpone)
    def postpone(self, message: Leased, delay_s: Duration) -> None:
        self._portal.call(partial(self._inner.postpone, message._inner, delay_s))

    @copy_doc(AsyncConsumer.flush)
    def flush(self) -> None:
        inner = self._inner
        self._inbox.wait()
        self._portal.call(inner.flush)

    @copy_doc(AsyncConsumer.aclose)
    def close(self) -> None:
        self.__exit__(None, None, None)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            if not self._inherited and not self._own_portal.closing:
                self._inbox.wait()
        finally:
            super().__exit__(kind, error, traceback)

    def _put(self, settle: Callable[[], None]) -> None:
        _ = self._inner  # raises in a forked child
        self._inbox.put(settle)


async def _run(settlements: deque[Callable[[], None]]) -> None:
    while settlements:
        settlements.popleft()()
