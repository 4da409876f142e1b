"""RPCs to the leader of the Raft group that stores all Redis strings.

`@rpc` takes the request's number on the wire.
`when_current` runs a read once everything that was committed before the request has been applied.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Self, TypeVar

from msgspec import msgpack

from node.redis_strings.operations import Operation, Outcomes
from node.redis_strings.replica import StringReplica
from node.rpc.base import (
    LocalReplicas,
    Rpc,
    no_replica_error,
    rpc,
)
from replication.peers.channels import Response
from replication.runtime.environment import Buffer
from replication.runtime.promise import Promise

T = TypeVar("T")


class _StringRpc(Rpc[T]):
    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[T]) -> None:
        replica = replicas.strings(group)
        if replica is None:
            promise.reject(no_replica_error())
        else:
            self.run(replica).then(promise.complete_from)

    def run(self, replica: StringReplica) -> Promise[T]:
        raise NotImplementedError


@rpc(280)
class WriteStringsRpc(_StringRpc[Outcomes]):
    IS_FENCED = True

    parts: Sequence[Buffer]
    """The encoded command, followed by each large value that it refers to."""
    grows: bool
    """Whether the write may add data, and so is refused while disk space or memory is short."""

    def encode_request(self) -> Response:
        lengths = list(map(len, self.parts))
        return [self.grows, msgpack.encode(lengths)], self.parts

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        grows, encoded_lengths, *_ = fields
        parts = []
        start = 0
        for length in msgpack.decode(encoded_lengths):
            parts.append(payload[start : start + length])
            start += length
        return cls(parts, grows)

    def run(self, replica: StringReplica) -> Promise[Outcomes]:
        return replica.write(self.parts, self.grows)


@rpc(281, read_only=True)
class ReadStringsRpc(_StringRpc[Outcomes]):
    operations: list[Operation]

    def run(self, replica: StringReplica) -> Promise[Outcomes]:
        return replica.read(self.operations)


@rpc(282, read_only=True)
class ScanStringsRpc(_StringRpc[tuple[int, list[str]]]):
    cursor: int
    count: int

    def run(self, replica: StringReplica) -> Promise[tuple[int, list[str]]]:
        return replica.when_current(lambda: replica.scan(self.cursor, self.count))


@rpc(283, read_only=True)
class CountStringsRpc(_StringRpc[dict[int, int]]):
    def run(self, replica: StringReplica) -> Promise[dict[int, int]]:
        return replica.when_current(lambda: dict(replica.state.index.counts))
