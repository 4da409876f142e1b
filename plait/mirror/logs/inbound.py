"""Copies logs into Plait, at the same offsets. A partition's end is the position to continue from.

The rule for deleting: the mirror tells Plait to delete only offsets below the source's start offset, and never
beyond what it has copied.
"""

from __future__ import annotations

from plait.mirror.link import Level, Link, Task
from plait.mirror.logs.comparison import Comparison
from plait.mirror.logs.copier import LogCopier
from plait.mirror.logs.interface import Chunk, Log, Partition, partitions_of
from plait.mirror.logs.page_sender import PageSender
from plait.mirror.records import build_batches
from plait.mirror_protocol.operations import Inspect, Page, PartitionStatus

CHECKED_OFFSETS = 20


class InboundLogs(LogCopier):
    def __init__(self, link: Link, source: Log, target: Log, comparison: Comparison) -> None:
        super().__init__(link, source, target, comparison)
        self._sender = PageSender(link, source)
        self._trimmed: dict[Partition, int] = {}
        """For each partition, the source's start offset that Plait was last told.

        Plait deletes what is below it.
        """

    def _resume(self, statuses: dict[Partition, PartitionStatus]) -> None:
        """Continue at the end of each partition in Plait, if its last records match the source's.

        Offsets alone prove nothing: a source that was rolled back or recreated may have grown past the copy again.
        """
        last_records = {}
        for partition, status in statuses.items():
            self._positions[partition] = status.end
            start, end = self._bounds[partition]
            if status.messages and start < status.end <= end:
                last_records[partition] = range(max(start, status.end - CHECKED_OFFSETS), status.end)
        for (name, number), offset in self._comparison.differing_offsets(last_records).items():
            self._tasks[name].problem = (
                f"partition {number} of the source has other records than the copy, up to offset {offset}, so "
                "it was rolled back or created again. "
                "Keep the copy with `plait mirror finish --force`, or delete it"
            )

    def _store(self, chunks: dict[Partition, Chunk]) -> None:
        pages = []
        for partition, chunk in chunks.items():
            task = self._tasks[partition.name]
            start = min(self._bounds[partition].start, chunk.end)
            self._trimmed[partition] = start
            batches = list(build_batches(chunk.records, may_compress=self._context.source.protocol == "kafka"))
            page = Page(
                task.key, partition.number, task.epoch, self._positions[partition], chunk.end, start, batches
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
                if self._trimmed.get(partition, 0) < self._bounds[partition].start <= self._positions[partition]:
                    trimmed[partition] = Chunk(end=self._positions[partition])
        if trimmed:
            self._store(trimmed)
        return levels

    def translate(self, partition: Partition, offset: int) -> int:
        return min(offset, self._positions[partition])

    def compare(self, task: Task, is_compacted: bool) -> list[str]:
        statuses = self._context.plait.run(Inspect(task.key))
        partitions = partitions_of(task)
        self._positions |= dict.fromkeys(partitions, 0)
        if len(statuses) < len(partitions):
            return [f"Plait has only {len(statuses)} of its {len(partitions)} partitions"]
        in_plait = self._target.bounds(partitions)
        at_source = self._source.bounds(partitions)
        differences = []
        for partition, status in zip(partitions, statuses, strict=False):
            self._positions[partition] = status.copied_end
            start, end = at_source[partition]
            common = range(max(start, in_plait[partition].start), min(end, status.copied_end))
            findings = [
                self._comparison.first_difference(
                    partition, common, common, is_compacted, reaches_end=common.stop == end
                )
            ]
            if common.start > start:
                findings.append(f"Plait has deleted offsets {start} to {common.start - 1}")
            if end > status.copied_end:
                findings.append(f"offsets {status.copied_end} to {end - 1} are not copied")
            if end < status.copied_end:
                findings.append(f"the source has lost offsets {end} to {status.copied_end - 1}")
            differences += [f"partition {partition.number}: {text}" for text in findings if text]
        return differences
