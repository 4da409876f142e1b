"""Runs the operations of plait/backup_protocol/operations.py (`Broker.archive`)."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import structlog
from msgspec import msgpack
from msgspec.structs import astuple

from cluster.model.commands import FinishRestore, RecordArchive
from cluster.model.features import LEVEL_8
from node.broker.backup.cuts import Cuts
from node.broker.backup.entries import BackupEntries, check_majority
from node.broker.backup.partitions import PartitionTransfers
from node.broker.backup.restores import ArchiveRestores
from node.broker.catalogue_visibility import CatalogueVisibility
from node.broker.service import BrokerContext, BrokerService, spawned
from node.rpc.partition import IdempotentCommandRpc
from node.state.commands import retention
from plait.backup_protocol import operations as ops
from plait.wire import Buffer
from plait.wire.errors import NotFound
from plait.wire.native.requests.backup import MARKER_PREFIX

_logger = structlog.get_logger("plait.archive")


class BackupOperations(BrokerService):
    def __init__(
        self,
        context: BrokerContext,
        cuts: Cuts,
        entries: BackupEntries,
        transfers: PartitionTransfers,
        visibility: CatalogueVisibility,
    ) -> None:
        super().__init__(context)
        self.restores = ArchiveRestores(context)
        self._cuts = cuts
        self._entries = entries
        self._transfers = transfers
        self._visibility = visibility

    @spawned("backup")
    async def run(self, operation: ops.Operation[Any]) -> Buffer:
        """Return the encoded result."""
        result: object = None
        match operation:
            case ops.ReadState() | ops.ReadBatches() | ops.CountRecords():
                return await self._cuts.read(operation)
            case ops.TakeCut():
                result = await self._cuts.take(operation)
            case ops.KeepCut(cut, keeps):
                self._cuts.keep(cut, keeps)
            case ops.FindUnreadable(span):
                result = await self._cuts.find_unreadable(span)
            case ops.AcceptOffer(group, offer):
                await self._rpc.call(group, IdempotentCommandRpc(retention.tier(msgpack.encode(offer)))).wait()
            case ops.ReportArchive():
                if operation.error:
                    _logger.warning("archive problem", archive=operation.url, error=operation.error)
                await self._metadata.submit(RecordArchive(*(*astuple(operation), self._clock.wall_ms())))
            case ops.DescribeTarget(with_entries):
                result = await self._describe(with_entries)
            case ops.FindStrings(names):
                result = await self._entries.find_strings(names)
            case ops.PutEntry(entry):
                await self._entries.restore(entry).wait()
            case ops.PutTopic():
                await self._entries.restore_topic(operation)
            case ops.DropTopic(name, source):
                await self._metadata.read_barrier()
                if (topic := self._catalogue.topic(name)) and topic.restore and topic.restore.source == source:
                    await self._metadata.delete(name, topic.topic_id)
            case ops.PrepareImport():
                result = await self._transfers.prepare_import(operation)
            case ops.PutPage(name, partition, page):
                result = await self._transfers.import_page(name, partition, page, False).wait()
            case ops.AdvanceRestore():
                await self._advance(operation)
        return msgpack.encode(result)

    async def _describe(self, with_entries: bool) -> ops.Target:
        entries = b""
        if with_entries:
            entries = (await self._entries.definitions(False).wait()).entries
            entries += (await self._entries.strings(0, "").wait()).entries
        check_majority(self._metadata)
        await self._metadata.read_barrier()
        sources = {each.name: each.restore.source for each in self._catalogue.topics() if each.restore}
        return ops.Target(
            self._catalogue.cluster_id,
            self._catalogue.features >= LEVEL_8,
            {"max_record_bytes": self._limits.max_record_bytes, "max_batch_bytes": self._limits.max_batch_bytes},
            [name.removeprefix(MARKER_PREFIX) for name in self._catalogue.restore_markers],
            {name: source for name, source in sources.items() if source},
            [name for name, source in sources.items() if not source],
            entries,
        )

    async def _advance(self, request: ops.AdvanceRestore) -> None:
        if request.step != "unmarked":
            await self._metadata.submit(
                FinishRestore(request.names, request.step == "resumed", self._clock.wall_ms())
            )
        for name in request.names if request.step == "unmarked" else ():
            with suppress(NotFound):  # a retry
                await self._metadata.delete(MARKER_PREFIX + name, 0)
        await self._visibility.wait()
