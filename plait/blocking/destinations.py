"""Blocking queues, topics and shared subscriptions."""

from __future__ import annotations

from functools import partial
from typing import Any, Literal, TypeVar, overload

from plait.blocking.consumer import Consumer
from plait.blocking.producer import Producer
from plait.blocking.reader import GroupSubscription, Reader, Subscription
from plait.blocking.receive import Receivable
from plait.blocking.wrapper import Wrapped, call, copy_doc, make
from plait.client import client as source
from plait.client.destination import Destination as AsyncDestination
from plait.client.topics.shared_subscription import SharedSubscription as AsyncSharedSubscription

D = TypeVar("D", bound=AsyncDestination)


class Destination(Wrapped[D]):
    __doc__ = AsyncDestination.__doc__

    publish = call(AsyncDestination.publish)
    publish_many = call(AsyncDestination.publish_many)
    producer = make(AsyncDestination.producer, Producer)
    change = call(AsyncDestination.change)
    describe = call(AsyncDestination.describe)
    delete = call(AsyncDestination.delete)

    @property
    def name(self) -> str:
        """The name of the queue or topic."""
        return self._object.name

    @property
    def partitions(self) -> int:
        """The partition count."""
        return self._object.partitions

    @property
    def settings(self) -> dict[str, Any]:
        """The settings as of the call that opened or last changed this queue or topic."""
        return self._object.settings


class Queue(Destination[source.Queue], Receivable[source.Queue]):
    __doc__ = source.Queue.__doc__

    consume = make(source.Queue.consume, Consumer)
    request = call(source.Queue.request)
    reply = call(source.Queue.reply)
    pause = call(source.Queue.pause)
    resume = call(source.Queue.resume)
    backlog = call(source.Queue.backlog)
    peek = call(source.Queue.peek)
    pending = call(source.Queue.pending)
    trace = call(source.Queue.trace)
    purge = call(source.Queue.purge)
    jobs = call(source.Queue.jobs)
    job = call(source.Queue.job)
    cancel = call(source.Queue.cancel)
    retry = call(source.Queue.retry)
    redrive = call(source.Queue.redrive)
    redrive_status = call(source.Queue.redrive_status)
    stop_redrive = call(source.Queue.stop_redrive)


class SharedSubscription(Receivable[AsyncSharedSubscription]):
    __doc__ = AsyncSharedSubscription.__doc__

    peek = call(AsyncSharedSubscription.peek)
    pending = call(AsyncSharedSubscription.pending)
    trace = call(AsyncSharedSubscription.trace)

    @property
    def name(self) -> str:
        """The topic's name."""
        return self._object.name

    @property
    def partitions(self) -> int:
        """The topic's partition count."""
        return self._object.partitions


class Topic(Destination[source.Topic]):
    __doc__ = source.Topic.__doc__

    @overload
    def subscribe(self, name: str, *, shared: Literal[True], **how: Any) -> Consumer: ...

    @overload
    def subscribe(self, name: str, *, shared: Literal[False] = False, **how: Any) -> Subscription: ...

    @copy_doc(source.Topic.subscribe)
    def subscribe(self, name: str, *, shared: bool = False, **how: Any) -> Subscription | Consumer:
        def open_inner() -> Any:
            return self._portal.call(partial(self._inner.subscribe, name, shared=shared, **how))

        wrapper = Consumer if shared else GroupSubscription if how.get("group") else Subscription
        return wrapper(self._session, open_inner(), open_inner)

    read = make(source.Topic.read, Reader)
    shared_subscription = make(source.Topic.shared_subscription, SharedSubscription)
    subscriptions = call(source.Topic.subscriptions)
    create_subscription = call(source.Topic.create_subscription)
    change_subscription = call(source.Topic.change_subscription)
    delete_subscription = call(source.Topic.delete_subscription)
    seek_subscription = call(source.Topic.seek_subscription)
