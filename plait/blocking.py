"""The synchronous client: the same API without `async` and `await`.

    with plait.blocking.connect("127.0.0.1:4150") as client:
        orders = client.queue("orders")
        orders.publish(b"one")
        for message in orders.consume():
            message.ack()

Each method calls its async counterpart on an event loop in a background thread, and shares its signature and
docstring. `Producer.send`, `ack_soon` and iterators pass items between the threads in batches.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, ExitStack
from functools import partial, update_wrapper
from types import TracebackType
from typing import Any, Concatenate, Generic, Literal, ParamSpec, TypeVar, Unpack, overload

import anyio
from anyio.from_thread import BlockingPortal, start_blocking_portal

from plait.client import client as source
from plait.client.consumer import Consumer as AsyncConsumer
from plait.client.delivery import DeliveryOptions
from plait.client.durations import Duration
from plait.client.leases import error_text
from plait.client.messages import Headers, Received, encode_message
from plait.client.messages import Leased as AsyncLeased
from plait.client.producer import Producer as AsyncProducer
from plait.client.reader import Position
from plait.client.reader import Reader as AsyncReader
from plait.client.receive import Receivable
from plait.client.receive import ReceivedMessage as AsyncReceivedMessage
from plait.client.shared_subscription import SharedSubscription as AsyncSharedSubscription
from plait.client.subscription import Subscription as AsyncSubscription
from plait.client.transaction import Transaction as AsyncTransaction
from plait.client.values import Text, Value

PULL_RECORDS_MAX = 1_000
"""Maximum messages that a reader takes from the event loop thread at once."""
INBOX_LINGER_S = 0.001
"""How long records and acks are collected before the event loop takes them, to save costly thread switches."""
INBOX_ITEMS_MAX = 10_000
"""The caller blocks when this many records or acks are queued for the event loop thread."""

A = TypeVar("A")
F = TypeVar("F", bound=Callable[..., Any])
B = TypeVar("B", bound="_Wrapped[Any]")
M = TypeVar("M")
P = ParamSpec("P")
T = TypeVar("T")
I = TypeVar("I")  # noqa: E741 - the type of the inner object


class _Wrapped(Generic[I]):
    """Base of the blocking wrappers: holds an async object and the anyio portal that calls into its event loop."""

    def __init__(self, portal: BlockingPortal, inner: I) -> None:
        self._portal = portal
        self._inner = inner

    def __repr__(self) -> str:
        return f"blocking {self._inner!r}"


def _call(method: Callable[Concatenate[Any, P], Awaitable[T]]) -> Callable[Concatenate[Any, P], T]:
    """Make a blocking version of an async method. It is looked up by name, so subclass overrides apply."""

    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        result: T = self._portal.call(partial(getattr(self._inner, method.__name__), *args, **kwargs))
        return result

    update_wrapper(call, method)
    return call


def _warn_ignored(publish: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    """Warn about options that a topic ignores in the caller's thread, where the calling line is known."""

    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        self._inner._ignored.check(kwargs)
        if isinstance(messages := args[0] if args else kwargs.get("messages"), list | tuple):
            self._inner._ignored.check_messages(messages)
        return publish(self, *args, **kwargs)

    update_wrapper(call, publish)
    return call


def _make(method: Callable[Concatenate[Any, P], Any], wrapper: type[B]) -> Callable[Concatenate[Any, P], B]:
    """Wrap a sync or async method as a blocking method, and wrap its result in `wrapper`."""

    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> B:
        return wrapper(self._portal, self._portal.call(partial(method, self._inner, *args, **kwargs)))

    update_wrapper(call, method)
    return call


def _copy_doc(method: Callable[..., Any]) -> Callable[[F], F]:

    def decorate(to: F) -> F:
        to.__doc__ = method.__doc__
        return to

    return decorate


class _Inbox(Generic[T]):
    """A FIFO queue that passes items in batches from application threads to the event loop."""

    def __init__(self, portal: BlockingPortal, deliver: Callable[[T], Awaitable[None]]) -> None:
        self._portal = portal
        self._deliver = deliver
        self._items: deque[T] = deque()
        self._scheduled = False
        self._drained: Future[None] | None = None
        self._error: BaseException | None = None
        self._lock: anyio.Lock | None = None

    def put(self, item: T) -> None:
        """Enqueue an item, blocking at INBOX_ITEMS_MAX. Raises the error of an earlier item."""
        self._items.append(item)
        if not self._scheduled:
            self._scheduled = True
            self._drained = self._portal.start_task_soon(self._gather)
        elif len(self._items) >= INBOX_ITEMS_MAX and self._drained is not None:
            self._drained.result()
        if self._error is not None:
            self._raise_error()

    def wait(self) -> None:
        """Wait until all items are delivered. Raises the first error among them."""
        self._portal.call(self._drain)
        self._raise_error()

    async def _gather(self) -> None:
        await anyio.sleep(INBOX_LINGER_S)
        self._scheduled = False  # reset first, so that later items schedule another drain
        await self._drain()

    async def _drain(self) -> None:
        if self._lock is None:
            self._lock = anyio.Lock()
        async with self._lock:  # one drain at a time preserves order
            while self._items:
                try:
                    await self._deliver(self._items.popleft())
                except Exception as error:  # re-raised in the application thread
                    self._error = self._error or error

    def _raise_error(self) -> None:
        error, self._error = self._error, None
        if error is not None:
            raise error


class _ContextWrapper(_Wrapped[I]):
    """A blocking wrapper of an async context manager."""

    def __enter__(self: A) -> A:
        self._portal.call(self._inner.__aenter__)  # type: ignore[attr-defined]  # I is a context manager
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._portal.call(self._inner.__aexit__, kind, error, traceback)  # type: ignore[attr-defined]  # as above


class Producer(_ContextWrapper[AsyncProducer]):
    __doc__ = AsyncProducer.__doc__

    def __init__(self, portal: BlockingPortal, inner: AsyncProducer) -> None:
        super().__init__(portal, inner)
        self._inbox: _Inbox[tuple[Any, ...]] = _Inbox(portal, lambda item: inner.send(*item))

    @_copy_doc(AsyncProducer.send)
    def send(
        self,
        value: Value | None,
        key: Text | None = None,
        headers: Headers | None = None,
        timestamp_ms: int | None = None,
        partition: int | None = None,
        **delivery: Unpack[DeliveryOptions],
    ) -> None:
        if type(value) is not bytes or key is not None or headers is not None or delivery:
            # Encode now: the caller may modify its objects before the event loop reads them.
            value, key, pairs = encode_message(value, key, headers, delivery)
            headers = pairs or None
            if delivery:
                self._inner._ignored.check(delivery)
        self._inbox.put((value, key, headers, timestamp_ms, partition))

    @_copy_doc(AsyncProducer.flush)
    def flush(self) -> None:
        self._inbox.wait()
        self._portal.call(self._inner.flush)

    @_copy_doc(AsyncProducer.aclose)
    def close(self) -> None:
        try:
            self._inbox.wait()
        finally:
            self._portal.call(self._inner.aclose)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            if error is None:
                self._inbox.wait()
        finally:
            super().__exit__(kind, error, traceback)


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
    def _portal(self) -> BlockingPortal:
        return self._consumer._portal

    ack = _call(AsyncLeased.ack)
    nack = _call(AsyncLeased.nack)
    reject = _call(AsyncLeased.reject)
    extend = _call(AsyncLeased.extend)

    @_copy_doc(AsyncLeased.ack_soon)
    def ack_soon(self, *, up_to: bool = False) -> None:
        self._consumer._inbox.put(partial(self._inner.ack_soon, up_to=True) if up_to else self._inner.ack_soon)

    @_copy_doc(AsyncLeased.nack_soon)
    def nack_soon(self, delay_s: Duration = 0, *, up_to: bool = False) -> None:
        self._consumer._inbox.put(partial(self._inner.nack_soon, delay_s, up_to=up_to))

    @_copy_doc(AsyncLeased.reject_soon)
    def reject_soon(self, *, error: str | None = None, up_to: bool = False) -> None:
        self._consumer._inbox.put(partial(self._inner.reject_soon, error=error_text(error), up_to=up_to))


class Consumer(_ContextWrapper[AsyncConsumer]):
    __doc__ = AsyncConsumer.__doc__

    claim = _call(AsyncConsumer.claim)

    def __init__(self, portal: BlockingPortal, inner: AsyncConsumer) -> None:
        super().__init__(portal, inner)
        self._inbox: _Inbox[Callable[[], None]] = _Inbox(portal, _run)

    def __iter__(self) -> Iterator[Leased]:
        return self

    def __next__(self) -> Leased:
        attachment = None if self._inner._stopped else self._inner._attachment
        message = attachment.take(time.monotonic()) if attachment is not None else None  # asyncio's clock
        if message is None and (message := self._portal.call(self._next)) is None:
            raise StopIteration
        return Leased(message, self)

    def stop(self) -> None:
        self._inner.stop()

    async def _next(self) -> AsyncLeased | None:
        return await anext(self._inner, None)

    @_copy_doc(AsyncConsumer.flush)
    def flush(self) -> None:
        self._inbox.wait()
        self._portal.call(self._inner.flush)

    @_copy_doc(AsyncConsumer.aclose)
    def close(self) -> None:
        self._inbox.wait()
        self._portal.call(self._inner.aclose)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._inbox.wait()
        super().__exit__(kind, error, traceback)


class Reader(_ContextWrapper[AsyncReader]):
    __doc__ = AsyncReader.__doc__

    def __init__(self, portal: BlockingPortal, inner: AsyncReader) -> None:
        super().__init__(portal, inner)
        self._buffered: deque[Received] = deque()

    def __iter__(self) -> Iterator[Received]:
        return self

    def __next__(self) -> Received:
        while True:
            if self._inner._stopped:
                self._buffered.clear()
            if not self._buffered:
                self._buffered.extend(_pull_or_stop(self._portal, self._inner))
            message = self._buffered.popleft()
            if self._inner.mark_delivered(message):
                return message

    close = _call(AsyncReader.aclose)

    def stop(self) -> None:
        self._inner.stop()

    @property
    def skipped_records(self) -> int:
        """The number of records that retention removed before they were read."""
        return self._inner.skipped_records


class Subscription(Reader):
    __doc__ = AsyncSubscription.__doc__

    commit = _call(AsyncSubscription.commit)
    lag = _call(AsyncSubscription.lag)

    @_copy_doc(AsyncSubscription.seek)
    def seek(self, to: Position, partition: int | None = None) -> None:
        assert isinstance(self._inner, AsyncSubscription), "made by Topic.subscribe"
        if partition is None or (self._buffered and self._buffered[0].partition == partition):
            self._buffered.clear()  # all buffered messages are from one partition
        self._portal.call(self._inner.seek, to, partition)


class ReceivedMessage(Received):
    __doc__ = AsyncReceivedMessage.__doc__
    __slots__ = ("_inner", "_portal", "deliveries", "receipt")

    def __init__(self, portal: BlockingPortal, inner: AsyncReceivedMessage) -> None:
        super().__init__(inner._record, inner.partition, inner._namespace)
        self._portal, self._inner = portal, inner
        self.deliveries, self.receipt = inner.deliveries, inner.receipt

    ack = _call(AsyncReceivedMessage.ack)
    nack = _call(AsyncReceivedMessage.nack)
    reject = _call(AsyncReceivedMessage.reject)
    extend = _call(AsyncReceivedMessage.extend)


class _Receivable(_Wrapped[I]):
    """The pull methods of a queue or shared subscription."""

    _receive = _call(Receivable.receive)
    ack = _call(Receivable.ack)
    nack = _call(Receivable.nack)
    reject = _call(Receivable.reject)
    extend = _call(Receivable.extend)

    @_copy_doc(Receivable.receive)
    def receive(
        self, max_messages: int = 10, wait_s: Duration = 20, lease_s: Duration | None = None
    ) -> list[ReceivedMessage]:
        return [ReceivedMessage(self._portal, each) for each in self._receive(max_messages, wait_s, lease_s)]


class Queue(_Receivable[source.Queue]):
    __doc__ = source.Queue.__doc__

    publish = _call(source.Queue.publish)
    publish_many = _call(source.Queue.publish_many)
    producer = _make(source.Queue.producer, Producer)
    consume = _make(source.Queue.consume, Consumer)
    pause = _call(source.Queue.pause)
    resume = _call(source.Queue.resume)
    backlog = _call(source.Queue.backlog)
    peek = _call(source.Queue.peek)
    pending = _call(source.Queue.pending)
    trace = _call(source.Queue.trace)
    change = _call(source.Queue.change)
    purge = _call(source.Queue.purge)
    redrive = _call(source.Queue.redrive)
    redrive_status = _call(source.Queue.redrive_status)
    redriven = redrive_status  # compatibility alias
    stop_redrive = _call(source.Queue.stop_redrive)
    describe = _call(source.Queue.describe)
    delete = _call(source.Queue.delete)

    @property
    def name(self) -> str:
        """The queue's name."""
        return self._inner.name


class SharedSubscription(_Receivable[AsyncSharedSubscription]):
    __doc__ = AsyncSharedSubscription.__doc__

    peek = _call(AsyncSharedSubscription.peek)
    pending = _call(AsyncSharedSubscription.pending)
    trace = _call(AsyncSharedSubscription.trace)


class Topic(_Wrapped[source.Topic]):
    __doc__ = source.Topic.__doc__

    @overload
    def subscribe(self, name: str, *, shared: Literal[True], **how: Any) -> Consumer: ...

    @overload
    def subscribe(self, name: str, *, shared: Literal[False] = False, **how: Any) -> Subscription: ...

    @_copy_doc(source.Topic.subscribe)
    def subscribe(self, name: str, *, shared: bool = False, **how: Any) -> Subscription | Consumer:
        inner = self._portal.call(partial(self._inner.subscribe, name, shared=shared, **how))
        wrapper: Any = Consumer if shared else Subscription
        return wrapper(self._portal, inner)  # type: ignore[no-any-return]  # one of the two

    publish = _warn_ignored(_call(source.Topic.publish))
    publish_many = _warn_ignored(_call(source.Topic.publish_many))
    producer = _make(source.Topic.producer, Producer)
    read = _make(source.Topic.read, Reader)
    shared_subscription = _make(source.Topic.shared_subscription, SharedSubscription)
    subscriptions = _call(source.Topic.subscriptions)
    change = _call(source.Topic.change)
    create_subscription = _call(source.Topic.create_subscription)
    delete_subscription = _call(source.Topic.delete_subscription)
    seek_subscription = _call(source.Topic.seek_subscription)
    describe = _call(source.Topic.describe)
    delete = _call(source.Topic.delete)

    @property
    def name(self) -> str:
        """The topic's name."""
        return self._inner.name

    @property
    def partitions(self) -> int:
        """The topic's partition count."""
        return self._inner.partitions


class Transaction(_ContextWrapper[AsyncTransaction]):
    __doc__ = AsyncTransaction.__doc__

    commit = _call(AsyncTransaction.commit)
    abort = _call(AsyncTransaction.abort)

    @_copy_doc(AsyncTransaction.publish)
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
        value, key, headers = encode_message(value, key, headers, delivery)
        to._inner._ignored.check(delivery)
        publish = partial(self._inner.publish, key=key, headers=headers, timestamp_ms=timestamp_ms)
        self._portal.call(partial(publish, to._inner, value, partition=partition))

    @_copy_doc(AsyncTransaction.ack)
    def ack(self, message: Leased | ReceivedMessage) -> None:
        self._portal.call(self._inner.ack, message._inner)

    @_copy_doc(AsyncTransaction.commit_position)
    def commit_position(self, subscription: Subscription) -> None:
        assert isinstance(subscription._inner, AsyncSubscription), "made by Topic.subscribe"
        self._portal.call(self._inner.commit_position, subscription._inner)


class Client(_Wrapped[source.Client]):
    __doc__ = source.Client.__doc__

    queue = _make(source.Client.queue, Queue)
    topic = _make(source.Client.topic, Topic)
    describe = _call(source.Client.describe)
    transaction = _make(source.Client.transaction, Transaction)
    transactions = _call(source.Client.transactions)
    describe_transaction = _call(source.Client.describe_transaction)
    abort_transaction = _call(source.Client.abort_transaction)
    groups = _call(source.Client.groups)
    describe_group = _call(source.Client.describe_group)
    list = _call(source.Client.list)
    cluster_status = _call(source.Client.cluster_status)
    resize = _call(source.Client.resize)
    change = _call(source.Client.change)
    change_node = _call(source.Client.change_node)
    cluster_settings = _call(source.Client.cluster_settings)
    change_cluster_settings = _call(source.Client.change_cluster_settings)
    delete = _call(source.Client.delete)


class connect(AbstractContextManager[Client]):  # noqa: N801 - used like a function
    """Connect to a broker: `with plait.blocking.connect("127.0.0.1:4150") as client:`.

    Takes the same arguments and raises the same errors as `plait.connect`. A background thread runs the event loop
    until the block ends. The client is thread-safe.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._connect = partial(source.connect, *args, **kwargs)
        self._stack = ExitStack()

    def __enter__(self) -> Client:
        with ExitStack() as stack:
            portal = stack.enter_context(start_blocking_portal("asyncio"))
            inner = stack.enter_context(portal.wrap_async_context_manager(portal.call(self._connect)))
            self._stack = stack.pop_all()
        return Client(portal, inner)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._stack.__exit__(kind, error, traceback)


def _pull_or_stop(portal: BlockingPortal, inner: Any) -> list[Any]:
    messages: list[Any] = portal.call(_pull, inner)
    if not messages:
        raise StopIteration
    return messages


async def _pull(inner: Any) -> list[Any]:
    """Wait for a message and return it with other prefetched ones, or return [] at the end."""
    try:
        first = await anext(inner)
    except StopAsyncIteration:
        return []
    return [first, *inner.take_ready(PULL_RECORDS_MAX - 1)]


async def _run(settle: Callable[[], None]) -> None:
    settle()
