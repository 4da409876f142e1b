"""Runs the operations of plait/wire/backup/operations.py (`Broker.archive`).

Rule: a restore may delete only its own markers, and queues or topics that are still loading from the source that
its request names.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import structlog
from msgspec import msgpack

from cluster.model.commands import FinishRestore, RecordArchive, RecordCheckpoint, RecordClaim
from cluster.model.features import FEATURES
from node.broker.admin.purge_and_redrive import QueueAdmin
from node.broker.backup.cuts import Cuts
from node.broker.backup.entries import BackupEntries, check_majority
from node.broker.backup.partitions import PartitionTransfers
from node.broker.backup.restores import ArchiveRestores
from node.broker.service import BrokerContext, BrokerService, spawned
from node.metadata.visibility import CatalogueVisibility
from node.rpc.partition import IdempotentCommandRpc
from node.state.commands import retention
from node.state.redrive import RedriveSpec
from plait.wire import Buffer
from plait.wire.backup import operations as ops
from plait.wire.errors import InUse, NotFound
from plait.wire.native.requests.backup import MARKER_PREFIX

_logger = structlog.get_logger("plait.archive")

_BeginsRestore = ops.PutTopic | ops.DropTopic | ops.PrepareImport | ops.TrimImport


class BackupOperations(BrokerService):
    def __init__(
        self,
        context: BrokerContext,
        cuts: Cuts,
        entries: BackupEntries,
        transfers: PartitionTransfers,
        queues: QueueAdmin,
        visibility: CatalogueVisibility,
    ) -> None:
        super().__init__(context)
        self.restores = ArchiveRestores(context)
        self._cuts = cuts
        self._entries = entries
        self._transfers = transfers
        self._queues = queues
        self._visibility = visibility

    @spawned("backup")
    async def run(self, operation: ops.Operation[Any]) -> Buffer:
        """Run one operation, and return its result as MessagePack."""
        if isinstance(operation, _BeginsRestore):
            # The pages of a restore need this release's level, so refuse it before it has changed anything.
            await self._metadata.require_level(FEATURES)
        result: object = None
        match operation:
            case ops.ReadState() | ops.ReadBatches() | ops.CountRecords():
                return await self._cuts.read(operation)  # this result is already encoded
            case ops.TakeCut():
                result = await self._cuts.take(operation)
            case ops.KeepCut(cut, keeps):
                self._cuts.keep(cut, keeps)
            case ops.FindUnreadable(span, on_all_nodes):
                result = await self._cuts.find_unreadable(span, on_all_nodes)
            case ops.ClaimCheckpoint(claim):
                await self._metadata.submit(RecordClaim(msgpack.encode(claim), self._clock.wall_ms()))
            case ops.ConfirmCheckpoint(archive_id, checkpoint_id, damaged_objects):
                await self._metadata.submit(
                    RecordCheckpoint(archive_id, checkpoint_id, damaged_objects, self._clock.wall_ms())
                )
            case ops.AcceptOffer(group, offer):
                # Tiered storage: tell a partition which records the archive holds, so that it drops its copy.
                await self._rpc.call(group, IdempotentCommandRpc(retention.tier(msgpack.encode(offer)))).wait()
            case ops.ReportArchive():
                await self._record_report(operation)
            case ops.DescribeTarget(with_entries):
                result = await self._describe(with_entries)
            case ops.FindStrings(names):
                result = await self._entries.find_strings(names)
            case ops.PutEntry(entry):
                await self._entries.restore(entry).wait()
            case ops.PutTopic():
                await self._entries.restore_topic(operation)
            case ops.DropTopic():
                await self._drop_topic(operation)
            case ops.DescribeImports(name):
                result = await self._transfers.describe_imports(name)
            case ops.TrimImport():
                await self._transfers.trim_import(operation)
            case ops.MoveRestored():
                result = await self._move(operation)
            case ops.PrepareImport():
                result = await self._transfers.prepare_import(operation)
            case ops.PutPage(name, partition, page):
                result = await self._transfers.import_page(name, partition, page).wait()
            case ops.AdvanceRestore():
                await self._advance(operation)
        return msgpack.encode(result)

    async def _record_report(self, report: ops.ReportArchive) -> None:
        if report.error:
            _logger.warning("archive problem", archive=report.url, error=report.error)
        command = RecordArchive(
            url=report.url,
            role=report.role,
            interval_ms=report.interval_ms,
            checkpoint=report.checkpoint,
            time_ms=report.time_ms,
            error=report.error,
            log_time_ms=self._clock.wall_ms(),
        )
        await self._metadata.submit(command)

    async def _describe(self, with_entries: bool) -> ops.Target:
        entries = await self._entries.existing().wait() if with_entries else b""
        check_majority(self._metadata)
        await self._metadata.read_barrier()
        # A restored topic is first "loading", and names its source. Once it is loaded, its source is "" and its
        # expiry is still "paused". When the expiry resumes, the topic no longer has `restore`.
        sources = {topic.name: topic.restore.source for topic in self._catalogue.topics() if topic.restore}
        return ops.Target(
            cluster_id=self._catalogue.cluster_id,
            limits={
                "max_record_bytes": self._limits.max_record_bytes,
                "max_batch_bytes": self._limits.max_batch_bytes,
            },
            markers=[name.removeprefix(MARKER_PREFIX) for name in self._catalogue.restore_markers],
            loading={name: source for name, source in sources.items() if source},
            paused=[name for name, source in sources.items() if not source],
            entries=entries,
            time_ms=self._clock.wall_ms(),
        )

    async def _drop_topic(self, request: ops.DropTopic) -> None:
        await self._metadata.read_barrier()
        # The *follower* is the process that loads a standby. A promotion adds a second marker, and the follower
        # may then delete nothing more.
        if request.by_follower and len(self._catalogue.restore_markers) != 1:
            raise InUse(f"the standby's promotion has begun; {request.name} was not deleted")
        topic = self._catalogue.topic(request.name)
        if topic and topic.restore and topic.restore.source == request.source:
            assert topic.is_loading, "a loaded topic has an empty source, which no request can name"
            await self._metadata.delete(request.name, topic.topic_id)

    async def _move(self, request: ops.MoveRestored) -> ops.MoveStatus:
        """Report on the *redrive* (move) of a restored queue into a live one, and start it if asked."""
        partitions = await self._queues.redrives(request.name).wait()
        if request.starts:
            # A token identifies a redrive. Reuse that of a running one, which then only starts in the partitions
            # that an earlier request missed.
            running = [
                status.token for status in partitions if status.state == "running" and status.to == request.into
            ]
            token = running[0] if running else f"restore-{self._clock.wall_ms()}"
            partitions = await self._queues.redrive(request.name, RedriveSpec(token, request.into)).wait()
        problems = [status.problem for status in partitions if status.problem]
        problems += [reason for status in partitions for reason in status.stayed]  # why messages were not moved
        return ops.MoveStatus(
            is_running=any(status.state == "running" for status in partitions),
            moved=sum(status.moved for status in partitions),
            problem=problems[0] if problems else "",
        )

    async def _advance(self, request: ops.AdvanceRestore) -> None:
        """Take one of the last steps of a restore.

        "loaded" opens the named topics for publishes, and "resumed" resumes their expiry. "unmarked" deletes the
        markers of the named backups.
        """
        if request.step == "unmarked":
            for name in request.names:
                with suppress(NotFound):  # an earlier attempt has deleted it
                    await self._metadata.delete(MARKER_PREFIX + name, topic_id=0)  # 0 matches any id
        else:
            resumes_expiry = request.step == "resumed"
            await self._metadata.submit(FinishRestore(request.names, resumes_expiry, self._clock.wall_ms()))
        await self._visibility.wait()
