"""Copies another broker's logs into Plait, at the same offsets.

So the mirror needs no stored position: after a restart, it continues at the end of each partition in Plait. The
base class keeps `_positions`, the next offset to copy, and `_bounds`, the source's start and end offsets.

The rule for deleting: the mirror tells Plait to delete only offsets below the source's start offset, and never
beyond what it has copied.
"""

from __future__ import annotations

from plait.tools.mirror.link import Level, Link, Task
from plait.tools.mirror.logs.audit import CHECKED_OFFSETS, LogAudit
from plait.tools.mirror.logs.copier import LogCopier
from plait.tools.mirror.logs.interface import Chunk, Log, Partition, partitions_of
from plait.tools.mirror.logs.page_sender import PageSender
from plait.tools.mirror.records import build_batches
from plait.wire.mirror.operations import MirrorPage, PartitionStatus


class InboundLogs(LogCopier):
    def __init__(self, link: Link, source: Log, target: Log, audit: LogAudit) -> None:
        super().__init__(link, source, target, audit)
        self._sender = PageSender(link, source)
        self._trimmed: dict[Partition, int] = {}
        """Maps each partition to the offset below which Plait was last told to delete its records."""

    def _resume(self, statuses: dict[Partition, PartitionStatus]) -> None:
        """Continue at the end of each partition in Plait, if its last records match the source's.

        Offsets alone prove nothing: a source that was rolled back or recreated may have grown past the copy again.
        """
        last_records = {}
        for partition, status in statuses.items():
            self._positions[partition] = status.end
            start, end = self._bounds[partition]
            source_has_last_copied = start < status.end <= end
            if status.messages and source_has_last_copied:
                offsets = range(max(start, status.end - CHECKED_OFFSETS), status.end)
                last_records[partition] = {offset: offset for offset in offsets}
        for (name, number), offset in self._audit.comparison.differing_offsets(last_records).items():
            self._tasks[name].problem = (
                f"partition {number} of the source has other records than the copy, up to offset {offset}, so "
                "it was rolled back or created again. "
                "Keep the copy with `plait mirror finish --force`, or delete it"
            )

    def _store(self, chunks: dict[Partition, Chunk]) -> None:
        pages = []
        for partition, chunk in chunks.items():
            task = self._tasks[partition.name]
            trim_below = min(self._bounds[partition].start, chunk.end)
            self._trimmed[partition] = trim_below
            batches = list(build_batches(chunk.records, may_compress=self._context.source.protocol == "kafka"))
            page = MirrorPage(
                task.key, partition.number, task.epoch, self._positions[partition], chunk.end, trim_below, batches
            )
            pages.append((task, page))
        self._sender.send(pages)

    def flush(self) -> None:
        self._sender.flush()

    def measure(self, tasks: list[Task]) -> dict[Task, Level]:
        """Return each task's lag. Also pass on the source's deletions in idle partitions, as empty chunks."""
        levels = super().measure(tasks)
        trimmed = {}
        for task in levels:
            for partition in partitions_of(task):
                source_start = self._bounds[partition].start
                has_new_deletions = source_start > self._trimmed.get(partition, 0)
                if has_new_deletions and source_start <= self._positions[partition]:
                    trimmed[partition] = Chunk(end=self._positions[partition])
        if trimmed:
            self._store(trimmed)
        return levels

    def translate(self, partition: Partition, offset: int) -> int:
        """Return where a consumer continues in Plait: at the same offset, but never beyond what is copied."""
        return min(offset, self._positions[partition])
