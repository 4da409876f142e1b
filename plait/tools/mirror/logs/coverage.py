"""Finds out which offsets of a log its copy has, from the brokers alone, and turns that into an account.

A log is a Kafka topic or a RabbitMQ stream. On the way back, a `ReturnPlan` maps Plait's offsets to the target's.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from plait.tools.mirror.account import OFFSETS, Account, Fate, Share
from plait.tools.mirror.context import Context
from plait.tools.mirror.link import Task
from plait.tools.mirror.logs.interface import Bounds, Log, Partition, partitions_of
from plait.wire.mirror.operations import Inspect, PartitionStatus, ReturnPlan
from plait.wire.mirror.plans import ANCHORS_MAX, is_copy, to_source, to_target, uncopied_ranges


@dataclass
class Coverage:
    """One partition. Offsets are the source's, unless their description says otherwise."""

    source: Bounds
    copied_end: int
    """The offsets below this one have been copied."""
    kept_from: int
    """The target has deleted the copies below this offset, or will as soon as it is finished."""
    copies: range
    """The target's offsets of those copies that both brokers should still have."""
    plan: ReturnPlan | None = None
    target_start: int = 0
    """On the way back, the target's own first offset."""
    uncopied: list[range] = field(default_factory=list)
    """On the way back, the target's offsets that the mirror has not written."""
    in_plait: PartitionStatus | None = None
    doubts: list[str] = field(default_factory=list)

    def translate(self, offset: int) -> int:
        """Return where a consumer continues in the target. That is never beyond what is copied."""
        if self.plan is None:
            return min(offset, self.copied_end)
        return offset if offset <= self.plan.same_until else to_target(self.plan, offset)

    def has_forgotten(self, offset: int) -> bool:
        """Return whether `translate` is too low, because the plan has dropped the offset's anchor."""
        if self.plan is None or len(self.plan.anchors) < ANCHORS_MAX:
            return False
        first_source, _ = self.plan.anchors[0]
        return self.plan.same_until < offset < first_source

    def target_offset(self, offset: int) -> int:
        """Return where the copy of a record is. For an uncopied record, the result is beyond `copies`."""
        return offset if self.plan is None else to_target(self.plan, offset)

    def is_copy(self, target_offset: int) -> bool:
        return self.plan is None or is_copy(self.plan, target_offset)

    def last_copies(self, count: int, target_end: int) -> dict[int, int]:
        """Return, by the source's offset, where the copies are among the target's last offsets below an end."""
        found = {}
        for target_offset in range(self.copies.start, min(self.copies.stop, target_end))[-count:]:
            offset = target_offset
            if self.plan is not None and target_offset >= self.plan.anchors[0][1]:
                offset = to_source(self.plan, target_offset)
            if self.is_copy(target_offset) and self.source.start <= offset < self.source.end:
                found[offset] = target_offset
        return found

    @property
    def cut(self) -> range:
        """The offsets that the source has, and whose copies the target deletes."""
        return range(self.source.start, min(self.kept_from, self.copied_end, self.source.end))


Coverages = dict[Task, dict[Partition, Coverage]]


def cover(context: Context, tasks: list[Task], source: Log, target: Log) -> Coverages:
    """Describe each partition that the source has."""
    partitions = [partition for task in tasks for partition in partitions_of(task)]
    # The target is read first, so that a running copy cannot seem to be ahead of the source.
    at_target = {} if context.is_inbound else target.bounds(partitions)
    statuses = {task: context.plait.run(Inspect(task.key)) for task in tasks if task.name in context.local}
    at_source = source.bounds(partitions)
    coverages: Coverages = {}
    for task in tasks:
        by_number = dict(enumerate(statuses.get(task, ())))
        coverages[task] = {}
        for partition in partitions_of(task):
            if partition not in at_source:
                continue
            status = by_number.get(partition.number) or PartitionStatus(0, 0, 0, None)
            if context.is_inbound:
                coverage = _inbound(at_source[partition], status)
            else:
                coverage = _outbound(task, at_source[partition], status, at_target.get(partition, Bounds(0, 0)))
            coverage.in_plait = status
            _check_continuity(context, task, coverage)
            coverages[task][partition] = coverage
    return coverages


def _inbound(source: Bounds, status: PartitionStatus) -> Coverage:
    copies = range(max(source.start, status.retained_from), min(source.end, status.copied_end))
    return Coverage(source, status.copied_end, status.retained_from, copies)


def _outbound(task: Task, source: Bounds, status: PartitionStatus, target: Bounds) -> Coverage:
    plan = status.plan
    if plan is None:  # the way back has not begun
        copied_end = status.copied_end if target.end else source.start
        copies = range(max(source.start, target.start), min(copied_end, target.end))
        return Coverage(source, copied_end, target.start, copies, target_start=target.start)
    first_source, first_target = plan.anchors[0]
    if target.end < first_target:
        lost = f"the other broker has lost its records from offset {target.end} on"
        return Coverage(source, source.start, source.start, range(0), doubts=[lost])
    copies_end = min(target.end, plan.planned_end)
    if target.start >= first_target:
        kept_from = to_source(plan, min(target.start, copies_end))
    else:
        kept_from = target.start if target.start <= plan.same_until else first_source
    copies = range(max(target.start, to_target(plan, source.start)), copies_end)
    coverage = Coverage(source, to_source(plan, copies_end), kept_from, copies, plan, target.start)
    coverage.uncopied = uncopied_ranges(plan, target.start)
    if target.end > plan.planned_end and not task.was_finished:
        coverage.uncopied.append(range(plan.planned_end, target.end))
    return coverage


def _check_continuity(context: Context, task: Task, coverage: Coverage) -> None:
    start, end = coverage.source
    if end < coverage.copied_end:
        coverage.doubts.append(f"the source has lost offsets {end} to {coverage.copied_end - 1}")
    is_continuing = coverage.copied_end > 0 or task.has_begun
    if coverage.copied_end < start and is_continuing and not task.item.is_purged and not context.job.force:
        gap = f"offsets {coverage.copied_end} to {start - 1}"
        coverage.doubts.append(f"the source deleted {gap} before they were copied")


class Need(NamedTuple):
    """From which offset on a reader needs a partition."""

    offset: int
    reader: str = ""


def account_of(
    task: Task,
    coverages: Mapping[Partition, Coverage],
    needs: Mapping[Partition, Need],
    lag_causes: Mapping[Partition, str],
) -> Account:
    """Account for each offset of a log. In a partition without a `Need`, every offset is needed."""
    account = Account()
    if len(coverages) < task.item.partitions:
        account.doubts.append("the source no longer has all its partitions")
    for partition, coverage in coverages.items():
        start, end = coverage.source
        cut = coverage.cut
        need = needs.get(partition, Need(start))
        needed = range(max(cut.start, need.offset), cut.stop)
        if task.was_finished and task.was_proved:
            needed = range(0)
        unread = f", which {need.reader} has not read" if need.reader else ""
        cause = (
            f"the copy's retention deletes offsets {needed.start} to {needed.stop - 1} of partition "
            f"{partition.number}{unread}, or a client has deleted them there; "
            "raise the retention, and if they are already gone, delete the copy to start again"
        )
        account.add(
            OFFSETS,
            end - start,
            Share(Fate.CONSUMED, len(cut) - len(needed)),
            Share(Fate.LEFT_BEHIND, len(needed), cause),
            Share(Fate.IN_TARGET, len(range(max(start, coverage.kept_from), min(end, coverage.copied_end)))),
            Share(Fate.WAITING, len(range(max(start, coverage.copied_end), end)), lag_causes.get(partition, "")),
        )
        account.doubts += [f"partition {partition.number}: {doubt}" for doubt in coverage.doubts]
    return account
