"""RPCs to the leader of the strings. They need feature level 7."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate, pairwise
from typing import Any, ClassVar, Self, TypeVar

from msgspec import msgpack

from node.rpc.base import LocalReplicas, TypedRpc, no_replica_error
from node.strings.operations import Operation, Outcomes
from node.strings.replica import StringReplica
from replication.runtime.actor import Promise
from replication.runtime.environment import Buffer

T = TypeVar("T")


class _StringRpc(TypedRpc[T]):
    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[T]) -> None:
        replica = replicas.strings(group)
        if replica is None:
            promise.reject(no_replica_error(group))
        else:
            self.run(replica).then(promise.complete_from)

    def run(self, replica: StringReplica) -> Promise[T]:
        raise NotImplementedError


@dataclass(frozen=True, slots=True)
class WriteStringsRpc(_StringRpc[Outcomes]):
    KIND: ClassVar[int] = 280
    RESULT: ClassVar[Any] = Outcomes
    parts: Sequence[Buffer]
    """The result of `encode_command`."""
    grows: bool

    def fields(self) -> list[Any]:
        return [self.grows, msgpack.encode(list(map(len, self.parts)))]

    def payload(self) -> Sequence[Buffer]:
        return self.parts

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        ends = accumulate(msgpack.decode(fields[1]), initial=0)
        return cls([payload[start:end] for start, end in pairwise(ends)], fields[0])

    def run(self, replica: StringReplica) -> Promise[Outcomes]:
        return replica.write(self.parts, self.grows)


@dataclass(frozen=True, slots=True)
class ReadStringsRpc(_StringRpc[Outcomes]):
    KIND: ClassVar[int] = 281
    READ_ONLY: ClassVar[bool] = True
    RESULT: ClassVar[Any] = Outcomes
    operations: list[Operation]

    def run(self, replica: StringReplica) -> Promise[Outcomes]:
        return replica.read(self.operations)


@dataclass(frozen=True, slots=True)
class ScanStringsRpc(_StringRpc[tuple[int, list[str]]]):
    KIND: ClassVar[int] = 282
    READ_ONLY: ClassVar[bool] = True
    RESULT: ClassVar[Any] = tuple[int, list[str]]
    cursor: int
    count: int

    def run(self, replica: StringReplica) -> Promise[tuple[int, list[str]]]:
        return replica.when_current(lambda: replica.scan(self.cursor, self.count))


@dataclass(frozen=True, slots=True)
class CountStringsRpc(_StringRpc[dict[int, int]]):
    KIND: ClassVar[int] = 283
    READ_ONLY: ClassVar[bool] = True
    RESULT: ClassVar[Any] = dict[int, int]

    def run(self, replica: StringReplica) -> Promise[dict[int, int]]:
        return replica.when_current(lambda: dict(replica.state.index.counts))


RPCS = (WriteStringsRpc, ReadStringsRpc, ScanStringsRpc, CountStringsRpc)
