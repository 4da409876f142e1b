"""Base types for RPCs to the leader of a partition or coordinator.

An RPC class defines its wire encoding and its handler. The same handler runs for local and remote callers; only
remote calls are encoded.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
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
"""Retry delay suggested to the client when a partition's mailbox is full."""


class Place(Protocol):
    """The replicas on this node, as seen by RPC handlers. Implemented in node/replicas.py."""

    @property
    def catalogue_version(self) -> int:
        """The catalogue version that this node has applied."""

    def partition_of(self, group: int) -> Partition | None:
        """Return this node's replica of a partition, if any."""

    def coordinator(self, group: int) -> Coordinator | None:
        """Return this node's replica of a coordinator partition, if any."""


class Question(Protocol[T]):
    """A request to a Raft group's leader, with a result of type T."""

    KIND: ClassVar[int]
    REPEATS: ClassVar[bool]
    """Whether the RPC is safe to retry after a lost response."""
    READS: ClassVar[bool]
    """Whether the RPC changes no replicated state, so a lost response leaves no unknown outcome."""

    @property
    def wait_ms(self) -> int:
        """Long-poll time, which is added to the RPC timeout."""

    def here(self, place: Place, group: int, promise: Promise[T]) -> None:
        """Run the request on this node's replica of `group` and put the result into `promise`."""

    def words(self) -> list[Any]:
        """Return the request fields that go into the frame header."""

    def payload(self) -> Sequence[Buffer]:
        """Return the request data that is too large for the frame header."""

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> Question[T]:
        """Decode a request received from another node."""

    @staticmethod
    def answer(result: T) -> Answer:
        """Encode a result as header fields and payload."""

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> T:
        """Decode a response received from another node."""


class Plain:
    """Default RPC encoding: the dataclass fields in order as the header, and the result as a CBOR payload."""

    REPEATS: ClassVar[bool] = True
    READS: ClassVar[bool] = False

    @property
    def wait_ms(self) -> int:
        return 0

    def words(self) -> list[Any]:
        return [getattr(self, each.name) for each in dataclasses.fields(self)]  # type: ignore[arg-type]  # all are dataclasses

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
    """Base class for RPCs with an empty response."""

    @staticmethod
    def answer(result: None) -> Answer:
        return [], ()

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> None:
        return None


class OfCoordinator(Plain, Generic[T]):
    """Base class for RPCs handled by a coordinator partition."""

    def here(self, place: Place, group: int, promise: Promise[T]) -> None:
        coordinator = place.coordinator(group)
        if coordinator is None:
            promise.reject(not_here(group))
            return
        try:
            asked = self.act(coordinator)
        except PlaitError as error:  # the command cannot be encoded
            promise.reject(error)
            return
        asked.then(promise.take)
        promise.when_abandoned(asked.abandon)

    def act(self, coordinator: Coordinator) -> Promise[T]:
        """Run the request on the local coordinator."""
        raise NotImplementedError

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> T:
        found: T = decode_plain(bytes(payload))
        return found


def certain(confirmed: Promise[int], look: Callable[[], T]) -> Promise[T]:
    """Call `read` once ReadIndex has confirmed that the local state is current."""
    found: Promise[T] = Promise()

    def heard(done: Promise[int]) -> None:
        if done.error is not None:
            found.reject(done.error)
            return
        try:
            found.resolve(look())
        except PlaitError as error:  # for example, offsets that an open transaction has staged
            found.reject(error)

    confirmed.then(heard)
    return found


def post(place: Place, group: int, message: Any, promise: Promise[T], *, always: bool = False) -> None:
    """Post a message to the local partition actor. Reject `promise` if the actor is missing, full or stopped."""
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
    """Build the error for a Raft group that has no replica on this node."""
    return NotLeader(f"group {group} has no replica on this node; nothing was done; try another node", leader=0)
