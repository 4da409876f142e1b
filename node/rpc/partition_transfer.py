"""RPCs that import a partition's export into an empty partition.

Restores use them. An export is a series of *pages*, with the partition's record batches and then its
snapshot. node/partition/backup/importer.py explains the steps of an import.

`@rpc` takes the request's number on the wire and its encoding.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Self, TypeVar

from node.partition.actor import Partition
from node.rpc.base import (
    PartitionRpc,
    rpc,
)
from node.rpc.encodings import HEADER
from plait.wire.backup.operations import ImportStatus, PrepareImport, TrimImport
from plait.wire.errors import PlaitError
from replication.peers.channels import Response
from replication.runtime.environment import Buffer
from replication.runtime.promise import Promise

T = TypeVar("T")
SNAPSHOT_WAIT_MS = 20_000
"""Extra time for an attempt, because the first and last pages wait for a snapshot to be encoded or decoded."""


class TransferRpc(PartitionRpc[T]):
    """Runs in a task of the partition's leader, which goes on if the caller leaves."""

    def run(self, partition: Partition) -> Awaitable[T]:
        raise NotImplementedError

    def serve(self, partition: Partition, promise: Promise[T]) -> None:
        if partition.failure is not None:  # set whenever this replica is not serving as the leader
            promise.reject(partition.refusal())
        else:
            partition.tasks.spawn(f"{partition.name}/transfer", self._run_task, partition, promise)

    async def _run_task(self, partition: Partition, promise: Promise[T]) -> None:
        try:
            promise.resolve(await self.run(partition))
        except PlaitError as error:
            promise.reject(error)
        finally:
            if not promise.done:  # the replica was closed, or has failed
                promise.reject(partition.refusal())


@rpc(261, HEADER, wait_ms=SNAPSHOT_WAIT_MS)
class ImportPageRpc(TransferRpc[bool]):
    page: Buffer
    catalogue_version: int
    """The version of the metadata that the leader needs, for the subscriptions and dead-letter sources."""

    def run(self, partition: Partition) -> Awaitable[bool]:
        return partition.importer.write(self.page, self.catalogue_version)

    def encode_request(self) -> Response:
        return [False, self.catalogue_version], [self.page]  # the first field is unused

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        _unused, catalogue_version = fields
        return cls(bytes(payload), catalogue_version)


@rpc(262)
class PrepareImportRpc(TransferRpc[int]):
    request: PrepareImport
    catalogue_version: int

    def run(self, partition: Partition) -> Awaitable[int]:
        return partition.importer.prepare(self.request, self.catalogue_version)


@rpc(268, read_only=True)
class DescribeImportRpc(TransferRpc[ImportStatus]):
    def run(self, partition: Partition) -> Awaitable[ImportStatus]:
        return partition.importer.describe()


@rpc(269, wait_ms=SNAPSHOT_WAIT_MS)
class TrimImportRpc(TransferRpc[None]):
    request: TrimImport

    def run(self, partition: Partition) -> Awaitable[None]:
        return partition.importer.trim(self.request)
