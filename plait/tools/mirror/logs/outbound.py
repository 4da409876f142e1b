"""Copies logs from Plait back to another broker, which assigns its own offsets.

Before records are sent, Plait stores which offsets they will get. So the other broker's end tells a new mirror
what has arrived, and any consumer's offset can be translated. That needs the mirror to be the only writer there.
Kafka transactions cannot replace this scheme: consumers that read uncommitted records, as Java's do by default,
would see both an aborted attempt and its retry.

A partition's `ReturnPlan` maps the offsets. It lists anchors: pairs of an offset in Plait and the same record's
offset in the other broker. Both count up together until the next anchor, which follows a gap in Plait's offsets. A
"step" is an update of the plan, with only the new anchors.

Plait is the "source", and the other broker the "target". With the anchors (100, 100) and (110, 105), the source's
offsets 100 to 104 keep their numbers, 105 to 109 are a gap, and 110 becomes the target's 105. A plan also has:

- `confirmed`: the source's offset below which the target has confirmed all records.
- `planned_end`: the end offset that the target will have once all that was sent has arrived.
- `same_until`: the offset up to which both brokers have the same offsets.

A `Task` is the work on one topic or stream. `link.guard(task)` catches a permanent error and stores it in
`task.problem`, which stops only that task.
"""

from __future__ import annotations

from functools import partial
from itertools import pairwise

from plait.tools.mirror.admission import recreated_error
from plait.tools.mirror.cluster import in_parts
from plait.tools.mirror.link import Link, MirrorError, Task
from plait.tools.mirror.logs.audit import LogAudit
from plait.tools.mirror.logs.copier import LogCopier
from plait.tools.mirror.logs.interface import AppendFailed, Bounds, Chunk, Log, Partition, partitions_of
from plait.tools.mirror.storing import fail
from plait.wire.errors import Unavailable
from plait.wire.mirror.operations import PARTS_MAX, PartitionStatus, PlanReturn, PlanStep, ReturnPlan
from plait.wire.mirror.plans import extended, to_source, to_target, uncopied_ranges


class OutboundLogs(LogCopier):
    def __init__(self, link: Link, source: Log, target: Log, audit: LogAudit) -> None:
        super().__init__(link, source, target, audit)
        self._plans: dict[Partition, ReturnPlan] = {}
        self._trimmed: dict[Partition, int] = {}
        """The target's first offsets, as far as they are known."""

    def _resume(self, statuses: dict[Partition, PartitionStatus]) -> None:
        self._plans |= {partition: status.plan for partition, status in statuses.items() if status.plan}
        targets = self._target.bounds(statuses)
        # If planned records are missing in the target, an earlier mirror's requests may still be on their way.
        incomplete = [
            partition
            for partition, bounds in targets.items()
            if partition in self._plans and bounds.end < self._plans[partition].planned_end
        ]
        if incomplete:
            self._target.await_earlier_writes(incomplete)
            targets = self._target.bounds(statuses)
        self._trimmed |= {partition: bounds.start for partition, bounds in targets.items()}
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
        """Start the plan of a partition that has none.

        An empty target gets the whole log. Otherwise Plait was copied from it, up to `status.copied_end`, and it
        gets the records that were published to Plait since.
        """
        if not target_end:
            start = self._bounds[partition].start
            return ReturnPlan(step=0, same_until=0, anchors=[(start, 0)], confirmed=start, planned_end=0)
        if target_end < status.copied_end:
            raise MirrorError(_lost(partition, target_end))
        if target_end > status.copied_end:
            self._context.notice(
                f"{partition.name}: offsets {status.copied_end} to {target_end - 1} of partition "
                f"{partition.number} never reached Plait, so groups that have read further on Plait skip them"
            )
        return ReturnPlan(
            step=0,
            same_until=status.copied_end,
            anchors=[(status.copied_end, target_end)],
            confirmed=status.copied_end,
            planned_end=target_end,
        )

    def _resumed_step(self, partition: Partition, plan: ReturnPlan, target: Bounds) -> ReturnPlan:
        """Continue an earlier mirror's plan at the target's end, unless another client has written there."""
        if target.end < _first_target_offset(plan):
            raise MirrorError(_lost(partition, target.end))
        position = _position(plan, target.end)
        # Another client has written there if an unconfirmed record differs, or if there are more than planned.
        difference = self._first_difference(partition, plan, target)
        if difference or target.end > plan.planned_end:
            if (step := self._corrected_step(partition, plan, target.end)) is not None:
                return step
            if not self._context.job.force:
                raise MirrorError(_other_writer(partition, to_target(plan, plan.confirmed)))
            if difference:  # the unconfirmed records there may be the other client's, so send them again
                position = plan.confirmed
        return ReturnPlan(
            plan.step + 1,
            plan.same_until,
            anchors=[(position, target.end)],
            confirmed=position,
            planned_end=target.end,
        )

    def _corrected_step(self, partition: Partition, plan: ReturnPlan, target_end: int) -> ReturnPlan | None:
        """Anchor the unconfirmed records where they really are. Return None if another client has written there.

        A RabbitMQ stream skips an offset whenever it begins a segment.
        """
        in_plait = range(plan.confirmed, to_source(plan, plan.planned_end))
        in_target = range(to_target(plan, plan.confirmed), target_end)
        matched = self._audit.comparison.match(partition, in_plait, in_target)
        if not matched:
            return None
        anchors = matched[:1]
        for (source, target), following in pairwise(matched):
            if following != (source + 1, target + 1):
                anchors.append(following)
        last_source, last_target = matched[-1]
        return ReturnPlan(plan.step + 1, plan.same_until, anchors, last_source + 1, planned_end=last_target + 1)

    def _first_difference(self, partition: Partition, plan: ReturnPlan, target: Bounds) -> str:
        """Compare the unconfirmed records that both brokers still have.

        Returns a description of the first difference, or "" if there is none.
        """
        first = max(plan.confirmed, self._bounds[partition].start)
        if to_target(plan, first) < target.start:  # the target has already deleted that record
            first = to_source(plan, target.start)
        in_plait = range(first, _position(plan, target.end))
        in_target = range(to_target(plan, first), min(target.end, plan.planned_end))
        return self._audit.comparison.first_difference(
            partition, in_plait, in_target, tolerates_missing=True, translate=partial(to_target, plan)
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
            with self._link.guard(task):
                self._check_appended(partition, records[partition][-1].offset, end)
                task.copied += len(records[partition])

    def _check_appended(self, partition: Partition, last_offset: int, target_end: int) -> None:
        """Correct the plan if the records did not get their planned offsets. Raises MirrorError or Unavailable."""
        plan = self._plans[partition]
        if target_end == plan.planned_end:
            return
        step = self._corrected_step(partition, plan, target_end)
        if target_end < plan.planned_end or (step is not None and step.confirmed <= last_offset):
            raise Unavailable(f"{partition.name}: the other broker does not show all that it has confirmed")
        if step is None:
            raise MirrorError(_other_writer(partition, to_target(plan, plan.confirmed)))
        self._plan({partition: step})

    def _next_step(self, partition: Partition, chunk: Chunk) -> ReturnPlan:
        """Plan consecutive offsets in the target for a chunk, with an anchor after each gap in Plait's offsets."""
        plan = self._plans[partition]
        expected = to_source(plan, plan.planned_end)  # Plait's next offset, unless there is a gap
        anchors = []
        for target_offset, record in enumerate(chunk.records, plan.planned_end):
            if record.offset != expected:
                anchors.append((record.offset, target_offset))
            expected = record.offset + 1
        planned_end = plan.planned_end + len(chunk.records)
        # The chunk can also end with a gap, such as a transaction marker.
        if chunk.end != expected:
            anchors.append((chunk.end, planned_end))
        confirmed = self._positions[partition]  # the chunk begins here, and all earlier records have arrived
        return ReturnPlan(plan.step + 1, plan.same_until, anchors, confirmed, planned_end)

    def _plan(self, steps: dict[Partition, ReturnPlan]) -> None:
        """Store the steps in Plait, and add them to the plans in memory."""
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
                        "Those of Kafka groups are translated, but any in their metadata or elsewhere are not"
                    )

    def check_target(self, tasks: list[Task]) -> None:
        """Raise Unavailable if the target has lost confirmed records. The next connection sends them again."""
        partitions = [partition for task in tasks for partition in partitions_of(task)]
        for partition, bounds in self._target.bounds(partitions).items():
            if bounds.end < self._plans[partition].planned_end:
                raise Unavailable(f"{partition.name}: {_lost(partition, bounds.end)}")

    def check_only_writer(self, task: Task) -> None:
        """Raise MirrorError if another client has written to the target, whose records may then be in use."""
        for partition, bounds in self._target.bounds(partitions_of(task)).items():
            if bounds.end > self._plans[partition].planned_end:
                raise MirrorError(_other_writer(partition, self._plans[partition].planned_end))

    def flush(self) -> None:
        """Do nothing, because `_store` waits for the target itself."""

    def translate(self, partition: Partition, offset: int) -> int:
        plan = self._plans.get(partition)
        if plan is None or offset <= plan.same_until:
            return offset
        return to_target(plan, offset)

    def deleted_at_source(self, task: Task) -> dict[Partition, int]:
        """Return the target's offsets below which all records are copies of ones that Plait has deleted."""
        ends = {}
        for partition in partitions_of(task):
            plan = self._plans[partition]
            end = self.translate(partition, self._bounds[partition].start)
            if end > self._trimmed.get(partition, 0):
                uncopied = uncopied_ranges(plan, self._trimmed.get(partition, 0))
                ends[partition] = min([end, *(run.start for run in uncopied)])
        return ends

    def on_trimmed(self, ends: dict[Partition, int]) -> None:
        self._trimmed |= ends


def _first_target_offset(plan: ReturnPlan) -> int:
    _, target_offset = plan.anchors[0]
    return target_offset


def _position(plan: ReturnPlan, target_end: int) -> int:
    """Return Plait's offset of the first record that the other broker lacks."""
    return to_source(plan, min(target_end, plan.planned_end))


def _lost(partition: Partition, end: int) -> str:
    return f"partition {partition.number} of the other broker has lost its records from offset {end} on"


def _other_writer(partition: Partition, offset: int) -> str:
    return (
        f"another client has written to partition {partition.number} of the other broker, at or after offset "
        f"{offset}. Stop it, and start the mirror with --force, which may repeat the records from there"
    )
