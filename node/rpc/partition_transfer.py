"""RPCs that export a partition and import it into an empty one. Since feature level 6."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, Self, TypeVar

from node.partition.actor import Partition
from node.partition.exporter import ExportedPage
from node.rpc.base import BaseRpc, LocalReplicas, no_replica_error
from plait.wire.errors import PlaitError
from replication.peers.channels import Response
from replication.runtime.actor import Promise
from replication.runtime.environment import Buffer

T = TypeVar("T")
SNAPSHOT_WAIT_MS = 20_000
"""Extra time for an attempt, because the first and last pages wait for a snapshot to be encoded or decoded."""


@dataclass(frozen=True, slots=True)
class ExportPageRpc(BaseRpc):
    KIND: ClassVar[int] = 260
    READ_ONLY: ClassVar[bool] = True
    export_id: str
    offset: int
    position: int

    @property
    def wait_ms(self) -> int:
        return SNAPSHOT_WAIT_MS

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[ExportedPage]) -> None:
        _spawn(replicas, group, promise, lambda at: at.exporter.read(self.export_id, self.offset, self.position))

    @staticmethod
    def encode_response(result: ExportedPage) -> Response:
        return list(result[:-1]), [result.data]

    @staticmethod
    def decode_response(fields: list[Any], payload: memoryview) -> ExportedPage:
        return ExportedPage._make([*fields, bytes(payload)])


@dataclass(frozen=True, slots=True)
class ImportPageRpc(BaseRpc):
    KIND: ClassVar[int] = 261
    page: Buffer
    hold: bool
    catalogue_version: int
    """The leader must know the subscriptions and dead-letter sources of this version."""

    @property
    def wait_ms(self) -> int:
        return SNAPSHOT_WAIT_MS

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[bool]) -> None:
        _spawn(
            replicas, group, promise, lambda at: at.importer.write(self.page, self.hold, self.catalogue_version)
        )

    def fields(self) -> list[Any]:
        return [self.hold, self.catalogue_version]

    def payload(self) -> Sequence[Buffer]:
        return [self.page]

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        return cls(bytes(payload), *fields)


def _spawn(
    replicas: LocalReplicas, group: int, promise: Promise[T], work: Callable[[Partition], Awaitable[T]]
) -> None:
    """Run `work` in a task of the partition's leader."""
    partition = replicas.partition_of(group)
    if partition is None or partition.failure is not None:
        promise.reject(no_replica_error(group) if partition is None else partition.refusal())
        return

    async def run() -> None:
        try:
            promise.resolve(await work(partition))
        except PlaitError as error:
            promise.reject(error)
        finally:
            if not promise.done:  # the replica was closed or fenced
                promise.reject(partition.refusal())

    partition.tasks.spawn(f"{partition.name}/transfer", run)
