"""Base types for RPCs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import fields
from typing import Any, ClassVar, Generic, Protocol, Self, TypeVar

from node.coordinator.group_coordinator import Coordinator
from node.partition.actor import Partition
from plait.wire.errors import NotLeader, Overloaded, PlaitError
from plait.wire.frames import decode_plain, encode_plain
from replication.peers.channels import Answer
from replication.runtime.actor import MailboxFull, Promise
from replication.runtime.environment import Buffer

T = TypeVar("T")
MAILBOX_RETRY_MS = 100
"""What is told to whoever meets a full mailbox."""


class Place(Protocol):
    """Where a question is answered: this node's replicas (node/replicas.py)."""

    @property
    def catalogue_version(self) -> int:
        """Of the catalogue that the replicas go by."""

    def partition_of(self, group: int) -> Partition | None:
        """This node's replica of a partition."""

    def coordinator(self, group: int) -> Coordinator | None:
        """This node's replica of a coordinator partition."""


class Question(Protocol[T]):
    """One kind of question, whose answer is a T."""

    KIND: ClassVar[int]
    REPEATS: ClassVar[bool]
    """Doing it twice is as good as doing it once: it may be asked again when no answer came."""
    READS: ClassVar[bool]
    """It changes nothing: when no answer came, nothing was done."""

    @property
    def wait_ms(self) -> int:
        """How long the answer may be held back on purpose."""

    def here(self, place: Place, group: int, promise: Promise[T]) -> None:
        """Have it answered by this node's replica of the group; the answer goes into the promise."""

    def words(self) -> list[Any]:
        """The question's fields, for the link."""

    def payload(self) -> Sequence[Buffer]:
        """And what is too large for a head."""

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> Question[T]:
        """The question that another node asks."""

    @staticmethod
    def answer(result: T) -> Answer:
        """An answer, for the link."""

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> T:
        """The answer that another node gave."""


class Plain:
    """What most of them have in common: the words are the fields, in their order, and the answer is plain data."""

    REPEATS: ClassVar[bool] = True
    READS: ClassVar[bool] = False

    @property
    def wait_ms(self) -> int:
        return 0

    def words(self) -> list[Any]:
        return [getattr(self, each.name) for each in fields(self)]  # type: ignore[arg-type]  # all are dataclasses

    def payload(self) -> Sequence[Buffer]:
        return ()

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> Self:
        return cls(*words)

    @staticmethod
    def answer(result: Any) -> Answer:
        return [], [encode_plain(list(result) if isinstance(result, tuple) else result)]

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Any:
        return decode_plain(bytes(payload))


class Done(Plain):
    """Those whose answer is only that it is done."""

    @staticmethod
    def answer(result: None) -> Answer:
        return [], ()

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> None:
        return None


class OfCoordinator(Plain, Generic[T]):
    """Those that a coordinator answers."""

    def here(self, place: Place, group: int, promise: Promise[T]) -> None:
        coordinator = place.coordinator(group)
        if coordinator is None:
            promise.reject(not_here(group))
            return
        try:
            asked = self.act(coordinator)
        except PlaitError as error:  # it cannot be written down so
            promise.reject(error)
            return
        asked.then(promise.take)
        promise.when_abandoned(asked.abandon)

    def act(self, coordinator: Coordinator) -> Promise[T]:
        """Have it done."""
        raise NotImplementedError

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> T:
        found: T = decode_plain(bytes(payload))
        return found


def certain(confirmed: Promise[int], look: Callable[[], T]) -> Promise[T]:
    """What is found here, once it is confirmed that this is not old."""
    found: Promise[T] = Promise()

    def heard(done: Promise[int]) -> None:
        if done.error is not None:
            found.reject(done.error)
            return
        try:
            found.resolve(look())
        except PlaitError as error:  # it is not known yet
            found.reject(error)

    confirmed.then(heard)
    return found


def post(place: Place, group: int, message: Any, promise: Promise[T], *, always: bool = False) -> None:
    """Put a message, which will answer the promise, into the mailbox of this node's replica."""
    partition = place.partition_of(group)
    if partition is None:
        promise.reject(not_here(group))
        return
    try:
        partition.post(message, always=always)
    except MailboxFull as error:
        promise.reject(
            Overloaded(f"{error}; nothing was done; try again", reason="mailbox", retry_after_ms=MAILBOX_RETRY_MS)
        )
    if partition.stopped:
        promise.reject(partition.failure or not_here(group))


def not_here(group: int) -> NotLeader:
    """What is told of a group without a replica on this node."""
    return NotLeader(f"group {group} has no replica on this node; nothing was done; ask another", leader=0)
