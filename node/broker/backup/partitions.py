"""Import of whole partitions, for a restore (`Broker.transfers`).

A partition travels in *pages*: first its message batches, and then its snapshot. Each request goes to the
partition's leader. An import first waits for this node's metadata, because its topic was only just created.
"""

from __future__ import annotations

from typing import TypeVar

from cluster.model.features import FEATURES
from node.broker.service import BrokerService, spawned
from node.rpc.base import Rpc
from node.rpc.partition_transfer import (
    DescribeImportRpc,
    ImportPageRpc,
    PrepareImportRpc,
    TrimImportRpc,
)
from plait.wire.backup.operations import ImportStatus, PrepareImport, TrimImport
from plait.wire.errors import PlaitError
from replication.runtime.promise import Promise, rejected

T = TypeVar("T")


class PartitionTransfers(BrokerService):
    @spawned("import")
    async def import_page(self, name: str, partition: int, page: bytes) -> bool:
        """Import a page, idempotently. Resolves with whether the partition is complete."""
        await self._metadata.read_barrier()
        # The page may use any feature of this release, so the cluster must be at its highest feature level.
        self._catalogue.check_level(FEATURES)
        request = ImportPageRpc(page, self._catalogue.version)
        return bool(await self._call(name, partition, request).wait())

    async def prepare_import(self, request: PrepareImport) -> int:
        await self._metadata.read_barrier()
        prepare = PrepareImportRpc(request, self._catalogue.version)
        return await self._call(request.name, request.partition, prepare).wait()

    async def trim_import(self, request: TrimImport) -> None:
        await self._metadata.read_barrier()
        await self._call(request.name, request.partition, TrimImportRpc(request)).wait()

    async def describe_imports(self, name: str) -> list[ImportStatus]:
        await self._metadata.read_barrier()
        calls = [self._rpc.call(group, DescribeImportRpc()) for group in self._resolver.find(name).groups]
        return [await call.wait() for call in calls]

    def _call(self, name: str, partition: int, request: Rpc[T]) -> Promise[T]:
        try:
            group = self._resolver.raft_group(name, partition, kind="")  # of a queue or a topic
        except PlaitError as error:
            return rejected(error)
        return self._rpc.call(group, request)
