"""Base types for RPCs to the leader of a partition or coordinator.

An RPC class defines its wire encoding and its handler. The same handler runs for local and remote callers; only
remote calls are encoded.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Any, ClassVar, Generic, Protocol, Self, TypeVar

from msgspec import msgpack

from node.coordinator.group_coordinator import Coordinator
from node.groups.command_replica import linearizable_read as linearizable_read
from node.partition.actor import Partition
from node.strings.replica import StringReplica
from plait.wire.errors import NotLeader, Overloaded, PlaitError
from plait.wire.frames import decode_plain, encode_plain
from replication.peers.channels import Response
from replication.runtime.actor import MailboxFull, Promise
from replication.runtime.environment import Buffer

T = TypeVar("T")
MAILBOX_RETRY_MS = 100
"""Retry delay suggested to the client when a partition's mailbox is full."""


class LocalReplicas(Protocol):
    """The replicas on this node, as seen by RPC handlers. Implemented in node/replicas.py."""

    @property
    def catalogue_version(self) -> int:
        """The catalogue version that this node has applied."""

    def partition_of(self, group: int) -> Partition | None:
        """Return this node's replica of a partition, if any."""

    def coordinator(self, group: int) -> Coordinator | None:
        """Return this node's replica of a coordinator partition, if any."""

    def strings(self, group: int) -> StringReplica | None:
        """Return this node's replica of the strings, if it has one and `group` is theirs."""


class Rpc(Protocol[T]):
    """A request to a Raft group's leader, with a result of type T."""

    KIND: ClassVar[int]
    IDEMPOTENT: ClassVar[bool]
    """Whether the RPC is safe to retry after a lost response."""
    READ_ONLY: ClassVar[bool]
    """Whether the RPC changes no replicated state, so a lost response leaves no unknown outcome."""

    @property
    def wait_ms(self) -> int:
        """Long-poll time, which is added to the RPC timeout."""

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[T]) -> None:
        """Run the request on this node's replica of `group` and put the result into `promise`."""

    def fields(self) -> list[Any]:
        """Return the request fields that go into the frame header."""

    def payload(self) -> Sequence[Buffer]:
        """Return the request data that is too large for the frame header."""

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Rpc[T]:
        """Decode a request received from another node."""

    @staticmethod
    def encode_response(result: T) -> Response:
        """Encode a result as header fields and payload."""

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> T:
        """Decode a response received from another node."""


class BaseRpc:
    """Default RPC encoding: the dataclass fields in order as the header, and the result as a CBOR payload."""

    IDEMPOTENT: ClassVar[bool] = True
    READ_ONLY: ClassVar[bool] = False

    @property
    def wait_ms(self) -> int:
        return 0

    def fields(self) -> list[Any]:
        return [getattr(self, each.name) for each in dataclasses.fields(self)]  # type: ignore[arg-type]  # all are dataclasses

    def payload(self) -> Sequence[Buffer]:
        return ()

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        return cls(*fields)

    @staticmethod
    def encode_response(result: Any) -> Response:
        return [], [encode_plain(list(result) if isinstance(result, tuple) else result)]

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> Any:
        return decode_plain(bytes(payload))


class VoidRpc(BaseRpc):
    """Base class for RPCs with an empty response."""

    @staticmethod
    def encode_response(result: None) -> Response:
        return [], ()

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> None:
        return None


class CoordinatorRpc(BaseRpc, Generic[T]):
    """Base class for RPCs handled by a coordinator partition."""

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[T]) -> None:
        coordinator = replicas.coordinator(group)
        if coordinator is None:
            promise.reject(no_replica_error(group))
            return
        try:
            pending = self.execute(coordinator)
        except PlaitError as error:  # the command cannot be encoded
            promise.reject(error)
            return
        pending.then(promise.complete_from)
        promise.when_abandoned(pending.abandon)

    def execute(self, coordinator: Coordinator) -> Promise[T]:
        raise NotImplementedError

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> T:
        result: T = decode_plain(bytes(payload))
        return result


class TypedRpc(CoordinatorRpc[T]):
    """Base class for RPCs that send the request and the response as MessagePack payloads."""

    RESULT: ClassVar[Any] = None
    """The type of the response."""

    def fields(self) -> list[Any]:
        return []

    def payload(self) -> Sequence[Buffer]:
        return [msgpack.encode(self)]

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        return msgpack.decode(payload, type=cls)

    @staticmethod
    def encode_response(result: Any) -> Response:
        return [], [msgpack.encode(result)]

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> T:
        result: T = msgpack.decode(payload, type=cls.RESULT)
        return result


def run_rpc(request: Rpc[T], replicas: LocalReplicas, group: int, promise: Promise[T]) -> None:
    """Run a request on this node's replica. If a limit refuses it, `describe` will say so."""

    def note_limit(done: Promise[T]) -> None:
        if done.error is not None and (partition := replicas.partition_of(group)) is not None:
            partition.limits.refused(done.error)

    promise.then(note_limit)
    request.handle(replicas, group, promise)


def post(replicas: LocalReplicas, group: int, message: Any, promise: Promise[T], *, always: bool = False) -> None:
    """Post a message to the local partition actor. Reject `promise` if the actor is missing, full or stopped."""
    partition = replicas.partition_of(group)
    if partition is None:
        promise.reject(no_replica_error(group))
        return
    try:
        partition.post(message, always=always)
    except MailboxFull as error:
        promise.reject(
            Overloaded(f"{error}; nothing was done; try again", reason="mailbox", retry_after_ms=MAILBOX_RETRY_MS)
        )
    if partition.stopped:
        promise.reject(partition.failure or no_replica_error(group))


def no_replica_error(group: int) -> NotLeader:
    return NotLeader(f"group {group} has no replica on this node; nothing was done; try another node", leader=0)
