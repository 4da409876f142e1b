"""The base class for copying logs into and out of Plait: it reads the source in order, and detects gaps.

A log is a Kafka topic or a RabbitMQ stream, and a `Task` is the work on one. A `Chunk` has the records that one
poll read from a partition. `link.guard(task)` catches a permanent error and stores it in `task.problem`, which
stops only that task.
"""

from __future__ import annotations

import time
from abc import ABC, abstractmethod

from plait.tools.mirror.admission import recreated_error
from plait.tools.mirror.link import Level, Link, MirrorError, Task
from plait.tools.mirror.logs.audit import LogAudit
from plait.tools.mirror.logs.interface import Bounds, Chunk, Log, Partition, partitions_of
from plait.tools.mirror.logs.tombstones import DeletedKeys, Tombstones
from plait.wire.mirror.operations import PartitionStatus


class LogCopier(ABC):
    def __init__(self, link: Link, source: Log, target: Log, audit: LogAudit) -> None:
        self._link = link
        self._context = link.context
        self._source = source
        self._target = target
        self._audit = audit
        self._tombstones = Tombstones(self._find_deleted_keys)
        self._tasks: dict[str, Task] = {}
        self._positions: dict[Partition, int] = {}
        """For each partition, the source's offset to copy next."""
        self._bounds: dict[Partition, Bounds] = {}
        """The source's start and end offsets, as last measured."""

    @abstractmethod
    def _resume(self, statuses: dict[Partition, PartitionStatus]) -> None:
        """Set the positions from what the target has."""

    @abstractmethod
    def _store(self, chunks: dict[Partition, Chunk]) -> None:
        """Write chunks that start at the current positions.

        The write may continue in the background until `flush`.
        """

    @abstractmethod
    def flush(self) -> None:
        """Wait until the target has all records below the positions of the active tasks."""

    @abstractmethod
    def translate(self, partition: Partition, offset: int) -> int:
        """Return where a consumer continues in the target. That is never beyond what is copied."""

    @property
    def has_tasks(self) -> bool:
        return bool(self._tasks)

    def start(self, claimed: dict[Task, list[PartitionStatus]]) -> None:
        """Start to copy. `claimed` maps each task to Plait's status of its partitions, in partition order."""
        statuses: dict[Partition, PartitionStatus] = {}
        for task, task_statuses in claimed.items():
            self._tasks[task.name] = task
            statuses.update(zip(partitions_of(task), task_statuses, strict=False))
        # Each of these steps can fail a task, so the next one checks again which partitions are active.
        self._measure_bounds(list(claimed))
        self._resume({partition: status for partition, status in statuses.items() if self._is_active(partition)})
        self._read([partition for partition in statuses if self._is_active(partition)])

    def stop(self, task: Task) -> None:
        if task.name in self._tasks:
            self.flush()
            self._source.stop_reading(partitions_of(task))
            del self._tasks[task.name]

    def copy(self) -> None:
        chunks = {
            partition: chunk for partition, chunk in self._source.poll().items() if self._is_active(partition)
        }
        for partition, chunk in chunks.items():
            task = self._tasks[partition.name]
            with self._link.guard(task):
                self._tombstones.fill(task, partition, self._positions[partition], chunk)
        self._advance({partition: chunk for partition, chunk in chunks.items() if self._is_active(partition)})
        for partition, chunk in chunks.items():
            if chunk.problem:
                self._tasks[partition.name].problem = chunk.problem
        # Reading stops in a partition whose next offset the source no longer has. `_read` then either fails the
        # task, or continues after the gap.
        lost = [partition for partition, chunk in chunks.items() if chunk.is_out_of_range]
        if lost:
            self._source.stop_reading(lost)
            self._measure_bounds(list({self._tasks[partition.name] for partition in lost}))
            self._read(lost)

    def measure(self, tasks: list[Task]) -> dict[Task, Level]:
        """Return how far each task is copied, its `Level`. Tasks that have failed are left out."""
        began_s = time.time()
        self._measure_bounds(tasks)
        self.flush()
        levels = {}
        for task in tasks:
            if task.is_active:
                ends = tuple(self._bounds[partition].end for partition in partitions_of(task))
                positions = tuple(self._positions[partition] for partition in partitions_of(task))
                lag = sum(max(0, end - position) for end, position in zip(ends, positions, strict=True))
                levels[task] = Level(lag, ends, positions)
                for number, (end, position) in enumerate(zip(ends, positions, strict=True)):
                    if position >= end:
                        task.tombstones_seen_s[number] = began_s
        return levels

    def _find_deleted_keys(self, task: Task, partition: Partition) -> DeletedKeys:
        self.flush()
        with self._context.blocked(f"it compares the keys of {task.name}, which may have lost tombstones"):
            return self._audit.deleted_keys(task, partition)

    def _is_active(self, partition: Partition) -> bool:
        return partition.name in self._tasks and self._tasks[partition.name].is_active

    def _advance(self, chunks: dict[Partition, Chunk]) -> None:
        """Store the chunks that go beyond their partition's position, and move the positions past them."""
        new = {partition: chunk for partition, chunk in chunks.items() if chunk.end > self._positions[partition]}
        if new:
            self._store(new)
            self._positions.update((partition, chunk.end) for partition, chunk in new.items())

    def _measure_bounds(self, tasks: list[Task]) -> None:
        """Look up the source's start and end offsets. Fail a task if one of its partitions no longer exists."""
        bounds = self._source.bounds([partition for task in tasks for partition in partitions_of(task)])
        self._bounds |= bounds
        for task in tasks:
            if not all(partition in bounds for partition in partitions_of(task)):
                with self._link.guard(task):
                    raise recreated_error(self._context, task)

    def _read(self, partitions: list[Partition]) -> None:
        """Start reading the partitions at their positions."""
        for partition in partitions:
            with self._link.guard(self._tasks[partition.name]):
                self._check_position(partition)
        readable = list(filter(self._is_active, partitions))
        # If a position is below the source's start, storing an empty chunk moves it up to that start.
        self._advance({partition: Chunk(end=self._bounds[partition].start) for partition in readable})
        self._source.read_from({partition: self._positions[partition] for partition in readable})

    def _check_position(self, partition: Partition) -> None:
        """Raise MirrorError if the source has lost copied records, or has deleted records before their copy."""
        start, end = self._bounds[partition]
        position = self._positions[partition]
        if position > end:
            raise MirrorError(
                f"partition {partition.number} of the source no longer has the copied offsets {end} to "
                f"{position - 1}, so it was truncated or created again. "
                "Keep the copy with `plait mirror finish --force`, or delete it to start again"
            )
        task = self._tasks[partition.name]
        is_continuing = position > 0 or task.has_begun  # a first copy begins wherever the source does
        # A purged topic is one whose consumer deletes what it has processed, so a gap in it is no loss.
        if position < start and is_continuing and not task.item.is_purged:
            offsets = f"offsets {position} to {start - 1} of partition {partition.number}"
            gap = f"the source deleted {offsets} before they were copied"
            if not self._context.job.force:
                raise MirrorError(
                    f"{gap}. Raise its retention; start the mirror with --force to continue after the gap"
                )
            self._context.notice(f"{partition.name}: {gap}")
