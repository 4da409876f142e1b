"""RPCs handled by a partition's leader.

A node that does not know a command also rejects the RPC kind that carries it, so it never proposes a command that
it cannot apply.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, Self

from cluster.catalogue.subscriptions import Subscription, subscription_from
from node.delivery.record_state import CRASHED, Loss
from node.delivery.subscription import Settled
from node.partition.describe import PartitionStats, leader_stats
from node.partition.fetch import Fetch, Fetched, Locate, Located
from node.partition.mailbox import ConsumersGone, Submit
from node.records.entries import Command
from node.rpc.base import BaseRpc, LocalReplicas, VoidRpc, linearizable_read, no_replica_error, post
from plait.wire.errors import StorageDamaged, Unavailable
from plait.wire.frames import decode_plain, encode_plain
from replication.peers.channels import Response
from replication.runtime.actor import Promise
from replication.runtime.environment import Buffer


@dataclass(frozen=True, slots=True)
class FetchRpc(BaseRpc):
    """Fetch record batches, starting at an offset."""

    KIND: ClassVar[int] = 1
    READ_ONLY: ClassVar[bool] = True
    offset: int
    max_bytes: int
    max_wait_ms: int
    nearest: bool = False
    """Allow a follower to serve the fetch. Only for local calls; never sent to another node."""

    @property
    def wait_ms(self) -> int:
        return self.max_wait_ms

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[Fetched]) -> None:
        post(replicas, group, Fetch(self.offset, self.max_bytes, self.max_wait_ms, self.nearest, promise), promise)

    def fields(self) -> list[Any]:
        return [self.offset, self.max_bytes, self.max_wait_ms]

    @staticmethod
    def encode_response(result: Fetched) -> Response:
        lengths = [len(batch) for batch in result.batches]
        return [result.start_offset, result.end_offset, result.next_offset, lengths], result.batches

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> Fetched:
        start, end, next_offset, lengths = fields
        batches: list[Buffer] = []
        at = 0
        for length in lengths:
            batches.append(payload[at : at + length])
            at += length
        return Fetched(start, end, next_offset, batches)


@dataclass(frozen=True, slots=True)
class FindOffsetRpc(BaseRpc):
    """Look up the start offset, the end offset, or the first offset at or after a timestamp (ms)."""

    KIND: ClassVar[int] = 2
    READ_ONLY: ClassVar[bool] = True
    at: str | int

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[Located]) -> None:
        post(replicas, group, Locate(self.at, promise=promise), promise)

    @staticmethod
    def encode_response(result: Located) -> Response:
        return [result.offset, result.start, result.end], ()

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> Located:
        return Located(*fields)


@dataclass(frozen=True, slots=True)
class DescribeRpc(BaseRpc):
    """Return a partition's current statistics, even if its storage is damaged."""

    KIND: ClassVar[int] = 3
    READ_ONLY: ClassVar[bool] = True

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[PartitionStats]) -> None:
        partition = replicas.partition_of(group)
        if partition is None:
            promise.reject(no_replica_error(group))
            return

        def on_result(done: Promise[int]) -> None:
            if done.error is None or isinstance(done.error, StorageDamaged):
                promise.resolve(leader_stats(partition))
            else:
                promise.reject(done.error)

        partition.read_index().then(on_result)

    @staticmethod
    def encode_response(result: PartitionStats) -> Response:
        shared: dict[str, list[Any]] = {name: list(each) for name, each in result.shared.items()}
        for name, values in shared.items():  # older nodes read and send only the first three values
            if result.stuck.get(name) or (name in result.attended and not values[2]):
                values += [name in result.attended, *result.stuck.get(name, ())]
        return [result.partition, shared], ()

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> PartitionStats:
        partition, shared = fields
        return PartitionStats(
            partition,
            {name: (each[0], each[1], each[2]) for name, each in shared.items()},
            {name: each[4:] for name, each in shared.items()},
            frozenset(name for name, each in shared.items() if any(each[2:4])),
        )


@dataclass(frozen=True, slots=True)
class CommandRpc(BaseRpc):
    """Apply one command (node/records/entries.py) to a partition's state machine and return its result."""

    KIND: ClassVar[int] = 13
    IDEMPOTENT: ClassVar[bool] = False
    command: list[Any]

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[Any]) -> None:
        post(replicas, group, Submit(self.command, promise=promise), promise)

    def fields(self) -> list[Any]:
        return []

    def payload(self) -> Sequence[Buffer]:
        kind, *arguments = self.command
        return [encode_plain([int(kind), *arguments])]  # the encoder does not accept enums

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        return cls(decode_plain(bytes(payload)))


@dataclass(frozen=True, slots=True)
class SettleLeasesRpc(CommandRpc):
    """Ack, requeue, reject or extend leased records. Not idempotent: a retry reports the leases as lost."""

    KIND: ClassVar[int] = 4

    @staticmethod
    def encode_response(result: Settled) -> Response:
        return [result.records], [encode_plain([list(lost) for lost in result.lost])]

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> Settled:
        return Settled(fields[0], [(first, last) for first, last in decode_plain(bytes(payload))])


@dataclass(frozen=True, slots=True)
class ReleaseLeasesRpc(VoidRpc):
    """Release the leases of consumers that have disconnected from the calling node."""

    KIND: ClassVar[int] = 5
    consumers: list[str]
    cancelled: bool = False
    """Whether the clients cancelled the consumers explicitly."""
    loss: Loss = CRASHED

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[None]) -> None:
        post(replicas, group, ConsumersGone(self.consumers, promise, self.cancelled, self.loss), promise)

    def fields(self) -> list[Any]:
        return [self.cancelled, *map(int, self.loss)]  # older nodes ignore the fields that they do not know

    def payload(self) -> Sequence[Buffer]:
        return [encode_plain(self.consumers)]

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> ReleaseLeasesRpc:
        loss = Loss(*fields[1:4]) if fields[1:] else CRASHED
        return cls([str(each) for each in decode_plain(bytes(payload))], bool(fields and fields[0]), loss)


@dataclass(frozen=True, slots=True)
class IdempotentCommandRpc(CommandRpc):
    """Apply an idempotent partition command, which may be retried."""

    KIND: ClassVar[int] = 25
    IDEMPOTENT: ClassVar[bool] = True


@dataclass(frozen=True, slots=True)
class RedriveStatusRpc(BaseRpc):
    """Return the progress of a partition's latest redrive, or an empty dict if there was none."""

    KIND: ClassVar[int] = 26
    READ_ONLY: ClassVar[bool] = True

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[dict[str, Any]]) -> None:
        partition = replicas.partition_of(group)
        if partition is None:
            promise.reject(no_replica_error(group))
            return
        linearizable_read(partition.read_index(), partition.movers.redrive_status).then(promise.complete_from)


@dataclass(frozen=True, slots=True)
class SettingsBarrierRpc(VoidRpc):
    """Wait until a partition has applied a settings change, identified by its cluster metadata `version`."""

    KIND: ClassVar[int] = 30
    version: int

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[None]) -> None:
        partition = replicas.partition_of(group)
        if partition is None:
            promise.reject(no_replica_error(group))
            return
        if replicas.catalogue_version < self.version:
            promise.reject(
                Unavailable(f"this node has not applied catalogue version {self.version} yet; try again")
            )
            return
        # Applied after all proposals made under the old settings.
        barrier = Submit([Command.SETTINGS_BARRIER, self.version])
        barrier.promise.then(promise.complete_from)
        post(replicas, group, barrier, promise)


@dataclass(frozen=True, slots=True)
class SubscribeRpc(BaseRpc):
    """Create a shared subscription on a partition and return whether it is new there.

    The request carries the whole subscription because the leader's catalogue may be behind.
    """

    KIND: ClassVar[int] = 35
    subscription: Subscription

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[bool]) -> None:
        partition = replicas.partition_of(group)
        if partition is None:
            promise.reject(no_replica_error(group))
        else:
            partition.subscription_sync.subscribe(self.subscription).then(promise.complete_from)

    def fields(self) -> list[Any]:
        return []

    def payload(self) -> Sequence[Buffer]:
        return [encode_plain(self.subscription.to_snapshot())]

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> SubscribeRpc:
        return cls(subscription_from(decode_plain(bytes(payload))))

    @staticmethod
    def encode_response(result: bool) -> Response:
        return [result], ()

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> bool:
        return bool(fields[0])


@dataclass(frozen=True, slots=True)
class SeekSharedRpc(BaseRpc):
    """Seek a shared subscription and return its new offset. Not idempotent: a retry would undo later acks."""

    KIND: ClassVar[int] = 36
    IDEMPOTENT: ClassVar[bool] = False
    name: str
    subscription_id: int
    start: str | int
    start_ms: int | None

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[int]) -> None:
        partition = replicas.partition_of(group)
        if partition is None:
            promise.reject(no_replica_error(group))
            return
        seek = partition.subscription_sync.seek(self.name, self.subscription_id, self.start, self.start_ms)
        seek.then(promise.complete_from)

    @staticmethod
    def encode_response(result: int) -> Response:
        return [result], ()

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> int:
        return int(fields[0])
