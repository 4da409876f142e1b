"""Blocking topic readers and stream subscriptions."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

from plait.blocking.wrapper import ContextWrapper, call, copy_doc
from plait.client.messages.types import Received
from plait.client.topics.group import GroupSubscription as AsyncGroupSubscription
from plait.client.topics.reader import Position
from plait.client.topics.reader import Reader as AsyncReader
from plait.client.topics.subscription import Subscription as AsyncSubscription

PULL_RECORDS_MAX = 1_000
"""Maximum messages that a reader takes from the event loop thread at once."""


class Reader(ContextWrapper[AsyncReader]):
    __doc__ = AsyncReader.__doc__

    start = call(AsyncReader.start)

    def _prepare(self) -> None:
        self._buffered: deque[Received] = deque()

    def __iter__(self) -> Iterator[Received]:
        return self

    def __next__(self) -> Received:
        inner = self._inner
        while True:
            if inner._stopped or inner._closed or self._own_portal.closing:
                self._buffered.clear()
            if not self._buffered and not self._portal.call(self._pull):
                raise StopIteration
            if self._buffered and inner.mark_delivered(message := self._buffered.popleft()):
                return message

    async def _pull(self) -> bool:
        """Wait for a message and buffer it with other prefetched ones. Return False at the end."""
        inner = self._object
        if (first := await anext(inner, None)) is None:
            return False
        self._buffered.extend([first, *inner.take_ready(PULL_RECORDS_MAX - 1)])
        return True

    @copy_doc(AsyncReader.stop)
    def stop(self) -> None:
        self._object.stop()

    @copy_doc(AsyncReader.aclose)
    def close(self) -> None:
        self._end(self._object.aclose)

    @property
    def skipped_records(self) -> int:
        """The number of records that retention removed before they were read."""
        return self._object.skipped_records


class Subscription(Reader):
    __doc__ = AsyncSubscription.__doc__

    _object: AsyncSubscription

    commit = call(AsyncSubscription.commit)
    lag = call(AsyncSubscription.lag)

    @property
    def name(self) -> str:
        """The subscription's name."""
        return self._object.name

    @property
    def auto_commits(self) -> bool:
        """Whether auto-commit is enabled."""
        return self._object.auto_commits

    @copy_doc(AsyncSubscription.seek)
    def seek(self, to: Position, partition: int | None = None) -> None:
        if partition is None or (self._buffered and self._buffered[0].partition == partition):
            self._buffered.clear()  # all buffered messages are from one partition
        self._portal.call(self._object.seek, to, partition)


class GroupSubscription(Subscription):
    __doc__ = AsyncGroupSubscription.__doc__

    _object: AsyncGroupSubscription

    @property
    def assigned(self) -> list[int]:
        """The partitions currently assigned to this member."""
        return self._object.assigned

    @property
    def generation(self) -> int:
        """The latest group generation that this member has seen."""
        return self._object.generation

    @property
    def member(self) -> str:
        """This member's id, or "" before it joins."""
        return self._object.member

    @copy_doc(AsyncGroupSubscription.holds)
    def holds(self, partition: int) -> bool:
        return self._portal.call(self._object.holds, partition)
