"""Declares RPCs to the leader of a partition or coordinator.

An RPC is a class under `@rpc`, whose base says where it runs. The same handler runs for local and remote callers;
only remote calls are encoded.

Plait's Raft leaders confirm with *ReadIndex*, a round of heartbeats, that they still lead before they answer a
read.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, ClassVar, Generic, Protocol, Self, TypeVar, get_args

from msgspec import Struct
from msgspec.structs import replace

from cluster.model.features import FIRST_FEATURE
from node.coordinator.group_coordinator import Coordinator
from node.locality.traffic import Traffic
from node.partition.actor import Partition
from node.partition.mailbox import Submit
from node.raft_groups.final_answers import refuse
from node.redis_strings.replica import StringReplica
from node.rpc.encodings import MESSAGE_PACK, Encoding
from plait.wire.errors import NotLeader, Overloaded, PlaitError
from replication.group.driver import Group
from replication.peers.channels import Response
from replication.runtime.actor import MailboxFull
from replication.runtime.promise import Promise

T = TypeVar("T")
RpcClass = TypeVar("RpcClass", bound="type[Rpc[Any]]")
MAILBOX_RETRY_MS = 100
"""Retry delay suggested to the client when a partition's mailbox is full."""


class LocalReplicas(Protocol):
    """The replicas on this node, as seen by RPC handlers. Implemented in node/replicas.py."""

    traffic: Traffic

    @property
    def catalogue_version(self) -> int:
        """The catalogue version that this node has applied."""

    def partition_of(self, group: int) -> Partition | None:
        """Return this node's replica of a partition, if any."""

    def apply_settings(self, topic_id: int) -> None:
        """Apply the catalogue's current settings to a topic's partitions."""

    def coordinator(self, group: int) -> Coordinator | None:
        """Return this node's replica of a coordinator partition, if any."""

    def strings(self, group: int) -> StringReplica | None:
        """Return this node's replica of the Redis strings, if it has one and `group` is their Raft group."""

    def group(self, group: int) -> Group | None:
        """Return the Raft group of this node's replica, if any."""

    def read_index(self, group: int) -> Promise[int]:
        """Confirm that this node leads the group."""


class Rpc(Struct, Generic[T]):
    """A request to a Raft group's leader, with a result of type T. `rpc` sets the class variables.

    An RPC with an irregular layout overrides the methods that encode and decode it.
    """

    KIND: ClassVar[int]
    SINCE: ClassVar[int]
    READ_ONLY: ClassVar[bool]
    IDEMPOTENT: ClassVar[bool]
    IS_TRAFFIC: ClassVar[bool]
    ENCODING: ClassVar[Encoding]
    RESULT: ClassVar[Any]
    WAIT_MS: ClassVar[int]
    MAY_READ_NOW: ClassVar[bool]
    IS_FENCED: ClassVar[bool] = False
    """Whether the request is for a Redis command; see node/routing/redis_fence.py."""

    @property
    def wait_ms(self) -> int:
        """How long the handler may wait, which is added to the RPC timeout.

        An RPC that is a long poll has a field `max_wait_ms` for this. Any other uses its class's WAIT_MS.
        """
        return getattr(self, "max_wait_ms", self.WAIT_MS)

    def level(self) -> int:
        """Return the feature level that the request needs. An RPC whose contents may need more overrides this."""
        return self.SINCE

    def for_retry(self, waited_ms: int) -> Rpc[T]:
        """Return the request to send again, which for a long poll has only the rest of its time."""
        long_poll_ms = getattr(self, "max_wait_ms", 0)
        if not long_poll_ms:
            return self
        return replace(self, max_wait_ms=max(0, long_poll_ms - waited_ms))

    def is_conclusive(self, result: T) -> bool:
        """Return whether a retry's `result` is right even if an earlier attempt took effect unnoticed."""
        return True

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[T]) -> None:
        """Run the request on this node's replica of `group` and put the result into `promise`."""
        raise NotImplementedError

    def read_now(self, partition: Partition) -> T | None:
        """Return the result from a partition that `is_current`, or None if the request must be handled."""
        return None

    def needs_confirmation(self, result: T) -> bool:
        """Return whether `result` must wait for ReadIndex.

        That is needed if the handler may have produced it without a commit or a ReadIndex of its own, as for an
        empty receive. A replaced leader could otherwise answer from its outdated state.
        """
        return False

    def encode_request(self) -> Response:
        """Return (header fields, payload buffers). Requests have the same form as a `Response`."""
        return self.ENCODING.encode_request(self)

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        request: Self = cls.ENCODING.decode_request(cls, fields, payload)
        return request

    @classmethod
    def encode_response(cls, result: T) -> Response:
        return cls.ENCODING.encode_result(result)

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> T:
        result: T = cls.ENCODING.decode_result(cls.RESULT, fields, payload)
        return result


DECLARED: dict[int, type[Rpc[Any]]] = {}
"""Filled when registry.py imports the RPCs."""


def rpc(
    kind: int,
    encoding: Encoding = MESSAGE_PACK,
    *,
    since: int = FIRST_FEATURE,
    read_only: bool = False,
    idempotent: bool = True,
    traffic: bool = False,
    wait_ms: int = 0,
) -> Callable[[RpcClass], RpcClass]:
    """Register an RPC class under the wire number `kind`. Never reuse a number.

    A request that the last release lacks needs `since`, the feature level below which it is refused. After a lost
    response, an `idempotent` request is retried, and a `read_only` one leaves no unknown outcome. `traffic` marks
    the requests that publish, read or ack. They are counted to move leaders near their clients (node/locality/).
    `wait_ms` is added to the timeout.
    """

    def register(declared: RpcClass) -> RpcClass:
        assert kind not in DECLARED, f"RPC number {kind} is taken"
        cls: Any = declared
        cls.KIND = kind
        cls.ENCODING = encoding
        cls.SINCE = since
        cls.WAIT_MS = wait_ms
        cls.READ_ONLY = read_only
        cls.IDEMPOTENT = idempotent
        generic_base = cls.__orig_bases__[0]  # such as PartitionRead[QueueCounts]
        cls.RESULT = get_args(generic_base)[0]
        cls.IS_TRAFFIC = traffic
        cls.MAY_READ_NOW = cls.read_now is not Rpc.read_now
        DECLARED[kind] = cls
        return declared

    return register


class MailboxRpc(Rpc[T]):
    """An RPC that posts a message to the partition's actor."""

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[T]) -> None:
        post(replicas, group, self.message(promise), promise)

    def message(self, promise: Promise[T]) -> object:
        raise NotImplementedError


class PartitionRpc(Rpc[T]):
    """An RPC that calls the partition directly."""

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[T]) -> None:
        partition = replicas.partition_of(group)
        if partition is None:
            promise.reject(no_replica_error())
        else:
            self.serve(partition, promise)

    def serve(self, partition: Partition, promise: Promise[T]) -> None:
        raise NotImplementedError


class PartitionRead(PartitionRpc[T]):
    """An RPC that reads a partition's state, once ReadIndex has confirmed that it is current."""

    def serve(self, partition: Partition, promise: Promise[T]) -> None:
        partition.read_index().map(lambda _: self.read(partition)).then(promise.complete_from)

    def read_now(self, partition: Partition) -> T | None:
        try:
            return self.read(partition)
        except PlaitError:
            return None

    def read(self, partition: Partition) -> T:
        raise NotImplementedError


class CoordinatorRpc(Rpc[T]):
    """An RPC that a coordinator handles."""

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[T]) -> None:
        coordinator = replicas.coordinator(group)
        if coordinator is None:
            promise.reject(no_replica_error())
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


class CoordinatorRead(CoordinatorRpc[T]):
    """An RPC that reads a coordinator's state, once ReadIndex has confirmed that it is current."""

    def execute(self, coordinator: Coordinator) -> Promise[T]:
        return coordinator.replica.when_current(lambda: self.read(coordinator))

    def read(self, coordinator: Coordinator) -> T:
        raise NotImplementedError


def run_rpc(request: Rpc[T], replicas: LocalReplicas, group: int, promise: Promise[T]) -> None:
    """Run a request on this node's replica.

    A leader that has been replaced could answer from outdated state. So an error that the client would not retry,
    or a result that `needs_confirmation`, is passed on only after ReadIndex.

    A refusal by a limit is recorded, so that the partition's description can name the limit.
    """

    def on_result(done: Promise[T]) -> None:
        if done.error is not None:
            partition = replicas.partition_of(group)
            if partition is not None:
                partition.limits.refused(done.error)  # records the error if a limit caused it
            # Reject the promise, after ReadIndex if the client would not retry the error.
            refuse(partial(replicas.read_index, group), promise, done.error)
            return
        result = done.result()
        if request.needs_confirmation(result):
            replicas.read_index(group).map(lambda _: result).then(promise.complete_from)
        else:
            promise.resolve(result)

    handled: Promise[T] = Promise()
    handled.then(on_result)
    promise.when_abandoned(handled.abandon)
    request.handle(replicas, group, handled)


def post(replicas: LocalReplicas, group: int, message: Any, promise: Promise[T], *, always: bool = False) -> None:
    """Post a message to the local partition actor. Reject `promise` if the actor is missing, full or stopped.

    With `always`, even a full mailbox takes the message.
    """
    partition = replicas.partition_of(group)
    if partition is None:
        promise.reject(no_replica_error())
    else:
        post_to(partition, message, promise, always=always)


def submit(partition: Partition, command: list[Any]) -> Promise[Any]:
    """Propose a command through the partition's mailbox."""
    message = Submit(command)
    post_to(partition, message, message.promise)
    return message.promise


def post_to(partition: Partition, message: Any, promise: Promise[T], *, always: bool = False) -> None:
    try:
        partition.post(message, always=always)
    except MailboxFull as error:
        promise.reject(
            Overloaded(f"{error}; nothing was done; try again", reason="mailbox", retry_after_ms=MAILBOX_RETRY_MS)
        )
    if partition.stopped:
        promise.reject(partition.failure or no_replica_error())


def no_replica_error() -> NotLeader:
    return NotLeader("the partition has no replica on this node; nothing was done; try another node", leader=0)
