"""Copies logs from Plait back to another broker, which assigns its own offsets.

Before records are sent, Plait stores which offsets they will get. So the other broker's end tells a new mirror
what has arrived, and any consumer's offset can be translated. That needs the mirror to be the only writer there.
Transactions would not do: consumers that read uncommitted records, as Java's do by default, would get duplicates.
"""

from __future__ import annotations

import time
from functools import partial

from plait.mirror.admission import recreated_error
from plait.mirror.cluster import in_parts
from plait.mirror.link import Link, MirrorError, Task
from plait.mirror.logs.comparison import Comparison
from plait.mirror.logs.copier import LogCopier
from plait.mirror.logs.interface import AppendFailed, Bounds, Chunk, Log, Partition, partitions_of
from plait.mirror.storing import fail
from plait.mirror_protocol.operations import PARTS_MAX, Inspect, PartitionStatus, PlanReturn, PlanStep, ReturnPlan
from plait.mirror_protocol.plans import ANCHORS_MAX, extended, to_source, to_target
from plait.wire.errors import Unavailable

SETTLE_S = 3.0
"""Time for the requests of an earlier mirror to arrive."""


class OutboundLogs(LogCopier):
    def __init__(self, link: Link, source: Log, target: Log, comparison: Comparison) -> None:
        super().__init__(link, source, target, comparison)
        self._plans: dict[Partition, ReturnPlan] = {}

    def _resume(self, statuses: dict[Partition, PartitionStatus]) -> None:
        self._plans |= {partition: status.plan for partition, status in statuses.items() if status.plan}
        targets = self._target.bounds(statuses)
        if any(
            partition in self._plans and bounds.end < self._plans[partition].planned_end
            for partition, bounds in targets.items()
        ):
            time.sleep(SETTLE_S)
            targets = self._target.bounds(statuses)
        steps = {}
        for partition, status in statuses.items():
            task = self._tasks[partition.name]
            with self._link.guard(task):
                if partition not in targets:
                    raise recreated_error(self._context, task)
                if status.plan is None:
                    step = self._first_step(partition, status, targets[partition].end)
                else:
                    step = self._resumed_step(partition, status.plan, targets[partition])
                steps[partition] = step
                self._positions[partition] = step.confirmed
        self._plan(steps)

    def _first_step(self, partition: Partition, status: PartitionStatus, target_end: int) -> ReturnPlan:
        if not target_end:
            start = self._bounds[partition].start
            return ReturnPlan(0, 0, [(start, 0)], start, 0)
        if target_end < status.copied_end:
            raise MirrorError(_lost(partition, target_end))
        if target_end > status.copied_end:
            self._context.notice(
                f"{partition.name}: offsets {status.copied_end} to {target_end - 1} of partition "
                f"{partition.number} never reached Plait, so groups that have read further on Plait skip them"
            )
        return ReturnPlan(0, status.copied_end, [(status.copied_end, target_end)], status.copied_end, target_end)

    def _resumed_step(self, partition: Partition, plan: ReturnPlan, target: Bounds) -> ReturnPlan:
        if target.end < plan.anchors[0][1]:
            raise MirrorError(_lost(partition, target.end))
        position = _position(plan, target.end)
        differs = self._first_difference(partition, plan, plan.confirmed, target, tolerates_missing=True)
        if differs or target.end > plan.planned_end:
            if not self._context.job.force:
                raise MirrorError(_other_writer(partition, to_target(plan, plan.confirmed)))
            position = plan.confirmed if differs else position
        return ReturnPlan(plan.step + 1, plan.same_until, [(position, target.end)], position, target.end)

    def _first_difference(
        self, partition: Partition, plan: ReturnPlan, first: int, target: Bounds, tolerates_missing: bool
    ) -> str:
        first = max(first, self._bounds[partition].start)
        if to_target(plan, first) < target.start:
            first = to_source(plan, target.start)
        in_plait = range(first, _position(plan, target.end))
        in_target = range(to_target(plan, first), min(target.end, plan.planned_end))
        return self._comparison.first_difference(
            partition, in_plait, in_target, tolerates_missing, partial(to_target, plan)
        )

    def _store(self, chunks: dict[Partition, Chunk]) -> None:
        self._plan({partition: self._next_step(partition, chunk) for partition, chunk in chunks.items()})
        records = {
            partition: chunk.records
            for partition, chunk in chunks.items()
            if chunk.records and self._is_active(partition)
        }
        try:
            ends = self._target.append(records)
        except AppendFailed as failure:
            for (name, number), cause in failure.refused.items():
                self._tasks[name].problem = f"the other broker refused a record of partition {number}: {cause}"
            raise Unavailable("the other broker has not stored some records") from None
        for partition, end in ends.items():
            task = self._tasks[partition.name]
            plan = self._plans[partition]
            if end != plan.planned_end:
                task.problem = _other_writer(partition, to_target(plan, plan.confirmed))
            else:
                task.copied += len(records[partition])

    def _next_step(self, partition: Partition, chunk: Chunk) -> ReturnPlan:
        plan = self._plans[partition]
        expected = to_source(plan, plan.planned_end)
        anchors = []
        for target, record in enumerate(chunk.records, plan.planned_end):
            if record.offset != expected:
                anchors.append((record.offset, target))
            expected = record.offset + 1
        planned_end = plan.planned_end + len(chunk.records)
        if chunk.end != expected:
            anchors.append((chunk.end, planned_end))
        return ReturnPlan(plan.step + 1, plan.same_until, anchors, self._positions[partition], planned_end)

    def _plan(self, steps: dict[Partition, ReturnPlan]) -> None:
        for partitions in in_parts(list(steps), PARTS_MAX):
            request = []
            for partition in partitions:
                task = self._tasks[partition.name]
                request.append(PlanStep(task.key, partition.number, task.epoch, steps[partition]))
            failures = self._context.plait.run(PlanReturn(request))
            for partition, failure in zip(partitions, failures, strict=True):
                if failure is not None:
                    fail(self._tasks[partition.name], failure)
                self._plans[partition] = extended(self._plans.get(partition), steps[partition])
                if any(source != target for source, target in steps[partition].anchors):
                    self._context.notice(
                        f"{partition.name}: offsets differ between the brokers. "
                        "Those of Kafka groups are translated, but any that are stored elsewhere are not"
                    )

    def flush(self) -> None:
        """`_store` has waited already."""

    def translate(self, partition: Partition, offset: int) -> int:
        plan = self._plans.get(partition)
        if plan is None or offset <= plan.same_until:
            return offset
        return to_target(plan, offset)

    def compare(self, task: Task, is_compacted: bool) -> list[str]:
        partitions = partitions_of(task)
        targets = self._target.bounds(partitions)
        statuses = self._context.plait.run(Inspect(task.key))
        self._bounds |= self._source.bounds(partitions)
        differences = []
        for partition, status in zip(partitions, statuses, strict=False):
            plan = status.plan
            target = targets.get(partition)
            if plan is None or target is None or target.end < plan.anchors[0][1]:
                differences.append(f"partition {partition.number} is not copied")
                continue
            self._plans[partition] = plan
            found = [self._first_difference(partition, plan, plan.anchors[0][0], target, is_compacted)]
            if plan.anchors[0][1] > plan.same_until and len(plan.anchors) < ANCHORS_MAX:
                found.append(
                    f"offsets {plan.same_until} to {plan.anchors[0][1] - 1} of the other broker have no match"
                )
            if (position := _position(plan, target.end)) < status.end:
                found.append(f"offsets {position} to {status.end - 1} are not copied")
            differences += [f"partition {partition.number}: {text}" for text in found if text]
        return differences


def _position(plan: ReturnPlan, target_end: int) -> int:
    return to_source(plan, min(target_end, plan.planned_end))


def _lost(partition: Partition, end: int) -> str:
    return f"partition {partition.number} of the other broker has lost its records from offset {end} on"


def _other_writer(partition: Partition, offset: int) -> str:
    return (
        f"another client has written to partition {partition.number} of the other broker, at or after offset "
        f"{offset}. Stop it, and start the mirror with --force, which may repeat the records from there"
    )


def check_origin(task: Task, target: Log) -> None:
    """Refuse to add to a log that this one was not copied from."""
    is_origin = task.previous is not None and task.previous.identity == task.item.identity
    if not is_origin and any(bounds.end for bounds in target.bounds(partitions_of(task)).values()):
        raise MirrorError("the other broker has records under this name that Plait was not copied from")
