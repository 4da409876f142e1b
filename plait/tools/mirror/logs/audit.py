"""Checks a copy of logs against its source. It changes nothing, and has its own readers, so a copy may run."""

from __future__ import annotations

import time

from plait.tools.mirror.context import Context
from plait.tools.mirror.link import Item, MirrorError, Task
from plait.tools.mirror.logs.comparison import Comparison
from plait.tools.mirror.logs.coverage import Coverage, Coverages, cover
from plait.tools.mirror.logs.interface import Log, Partition, partitions_of
from plait.tools.mirror.logs.tombstones import DeletedKeys
from plait.wire.mirror.operations import Inspect
from plait.wire.mirror.plans import ANCHORS_MAX

CHECKED_OFFSETS = 20
"""How many of a partition's last copied offsets are compared without `verify`."""
SAMPLE_S = 3.0

Tails = dict[Partition, dict[int, int]]
"""By partition, the target's offsets of the last copied records, by their offsets at the source."""


class LogAudit:
    def __init__(self, context: Context, source: Log, target: Log) -> None:
        self.comparison = Comparison(source, target, keeps_times=context.is_inbound)
        self._context = context
        self._source = source
        self._target = target
        self._equal_tails: Tails = {}
        """What `compare_ahead` has found equal. Only the next `cover` uses it."""

    def check_origin(self, task: Task) -> None:
        """On the way back, raise MirrorError if the other broker's log has records that Plait never had."""
        if self._context.is_inbound:
            return
        ends = {partition.number: end for partition, (_, end) in self._target.bounds(partitions_of(task)).items()}
        if not any(ends.values()):
            return
        if task.previous is None or task.previous.identity != task.item.identity:
            raise MirrorError(
                "the other broker has records under this name that Plait was not copied from; "
                "they may be the only copy, so save them before you delete the name there, or exclude it"
            )
        statuses = self._context.plait.run(Inspect(task.key))
        for number, status in enumerate(statuses):
            known_end = status.copied_end if status.plan is None else status.plan.planned_end
            if ends.get(number, 0) > known_end and not self._context.job.force:
                raise MirrorError(
                    f"another client has written to partition {number} of the other broker, at or after offset "
                    f"{known_end}. Stop it. With --force the mirror goes on, and groups may skip those records"
                )

    def cover(self, tasks: list[Task]) -> Coverages:
        """Find out what is copied. Offsets alone prove nothing, so a copy must also end as its source."""
        coverages = cover(self._context, tasks, self._source, self._target)
        by_partition = {partition: each for of_task in coverages.values() for partition, each in of_task.items()}
        equal_tails = self._equal_tails
        self._equal_tails = {}
        tails = self._tails(coverages)
        unchecked = {partition: tail for partition, tail in tails.items() if tail != equal_tails.get(partition)}
        for partition, offset in self.comparison.differing_offsets(unchecked).items():
            by_partition[partition].doubts.append(f"the brokers have different records, up to offset {offset}")
        for partition, each in by_partition.items():
            try:
                foreign = self.comparison.first_in_target(partition, each.uncopied)
            except MirrorError as error:
                each.doubts.append(error.message)
                continue
            if foreign is not None:
                each.doubts.append(
                    f"offset {foreign} of the other broker never reached Plait, so groups may skip it"
                )
        return coverages

    def compare_ahead(self, tasks: list[Task]) -> None:
        """Compare the last records now, so that `cover` reads only those of partitions that change until then."""
        self._equal_tails = {}
        tails = self._tails(cover(self._context, tasks, self._source, self._target))
        differing = self.comparison.differing_offsets(tails)
        self._equal_tails = {partition: tail for partition, tail in tails.items() if partition not in differing}

    def _tails(self, coverages: Coverages) -> Tails:
        with_copies = {
            partition: each for of_task in coverages.values() for partition, each in of_task.items() if each.copies
        }
        # An open transaction in the target hides all later records.
        stable_ends = {} if self._context.is_inbound else self._target.stable_ends(with_copies)
        return {
            partition: each.last_copies(CHECKED_OFFSETS, stable_ends.get(partition, each.copies.stop))
            for partition, each in with_copies.items()
        }

    def compare(self, task: Task, is_compacted: bool) -> list[str]:
        """Compare all records that both brokers should have."""
        differences = []
        for partition, coverage in cover(self._context, [task], self._source, self._target)[task].items():
            originals = range(
                max(coverage.source.start, coverage.kept_from), min(coverage.copied_end, coverage.source.end)
            )
            copies = coverage.copies
            findings = []
            if coverage.plan is not None:
                # Before its first anchor, only the offsets that both brokers share can be translated exactly.
                first_source, first_target = coverage.plan.anchors[0]
                shared = range(originals.start, min(coverage.plan.same_until, first_source))
                findings.append(self.comparison.first_difference(partition, shared, shared, is_compacted))
                last_forgotten = first_source - 1
                if last_forgotten >= originals.start and coverage.has_forgotten(last_forgotten):
                    findings.append(
                        f"the records below offset {first_source} cannot be compared, "
                        f"because over {ANCHORS_MAX:,} gaps follow them"
                    )
                originals = range(max(originals.start, first_source), originals.stop)
                copies = range(max(copies.start, first_target), copies.stop)
            findings.append(
                self.comparison.first_difference(
                    partition, originals, copies, is_compacted, coverage.target_offset
                )
            )
            if is_compacted and (keys := self._deleted_keys(partition, coverage).keys):
                findings.append(
                    f"the source has deleted the key of offset {min(keys.values())}, and the copy has not"
                )
            differences += [f"partition {partition.number}: {text}" for text in findings if text]
        return differences

    def begins_alike(self, partition: Partition, coverage: Coverage) -> bool:
        """On the way back, return whether the target has no record from before the source's first."""
        assert coverage.plan is not None
        _, first_anchored = coverage.plan.anchors[0]
        first = self.comparison.first_in_target(partition, [range(coverage.target_start, first_anchored)])
        if first is None:
            return True
        return bool(self.comparison.match(partition, range(*coverage.source), range(first, first + 1)))

    def deleted_keys(self, task: Task, partition: Partition) -> DeletedKeys:
        coverage = cover(self._context, [task], self._source, self._target)[task].get(partition)
        return DeletedKeys() if coverage is None else self._deleted_keys(partition, coverage)

    def _deleted_keys(self, partition: Partition, coverage: Coverage) -> DeletedKeys:
        end = self._source.stable_ends([partition])[partition]
        if not coverage.copies:
            return DeletedKeys(end)
        originals = range(coverage.source.start, end)
        keys = self.comparison.keys_only_in_copy(partition, originals, coverage.copies, coverage.target_offset)
        return DeletedKeys(end, {key: offset for key, offset in keys.items() if coverage.is_copy(offset)})

    def mean_bytes(self, item: Item) -> int | None:
        """Return the mean size of a sample of records from the largest partition, or None if none arrives."""
        bounds = self._source.bounds([Partition(item.name, number) for number in range(item.partitions)])
        sizes = {partition: end - start for partition, (start, end) in bounds.items() if end > start}
        if not sizes:
            return 0
        partition = max(sizes, key=sizes.__getitem__)
        self._source.read_from({partition: bounds[partition].start})
        deadline_s = time.monotonic() + SAMPLE_S
        chunk = None
        while chunk is None and time.monotonic() < deadline_s:
            chunk = self._source.poll().get(partition)
        self._source.stop_reading([partition])
        if chunk is not None and chunk.problem:
            raise MirrorError(chunk.problem)
        if chunk is None or not chunk.records:
            return None
        size_bytes = sum(len(record.key or b"") + len(record.value or b"") for record in chunk.records)
        return size_bytes // len(chunk.records)
