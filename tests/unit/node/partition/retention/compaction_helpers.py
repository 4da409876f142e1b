"""What test_compaction.py shares with other tests."""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random
from typing import Any, cast

import trio
import trio.testing

from cluster.model.topic_settings import TopicSettings
from node.partition.context import PartitionContext
from node.partition.mailbox import Submit
from node.partition.retention.compaction import LogCleaner
from node.records.entries import batch_of
from node.records.rewrite import strip_entry
from node.state.machine import PartitionState
from plait.wire.batch import BatchBuilder, Record, iterate
from plait.wire.batch.header import transactional
from replication.runtime.environment import Clock, Tasks
from replication.storage.log import GroupLog
from tests.partition_commands import Command
from tests.sim.disk import SimDisk
from tests.sim.environment import sim_environment
from tests.unit.node.memory_log import MemoryLog, command_entry, entry_with


@dataclass
class Context:
    """What a cleaner needs of a partition's context."""

    tasks: Tasks
    clock: Clock
    compaction_lock: trio.Lock = field(default_factory=trio.Lock)
    throttle: None = None


class World:
    """A partition that is led here, without its actor."""

    def __init__(self, nursery: trio.Nursery, settings: TopicSettings) -> None:
        environment = sim_environment(nursery, 1, SimDisk(Random(1))).environment
        self.state = PartitionState(is_queue=False)
        self.log = MemoryLog([])
        self.stamp_ms = 1_000_000
        self.passes = 0
        self._index = 0
        self._done = trio.Event()
        self.context = Context(environment.tasks, environment.clock)
        context = cast(PartitionContext, self.context)
        log = cast(GroupLog, self.log)
        self.cleaner = LogCleaner("p/0", self.state, log, context, self.take, lambda: self._done.set())
        self.cleaner.apply_settings(settings)
        self.cleaner.set_term(1)

    def take(self, message: Submit) -> None:
        self.submit(message.command)
        message.promise.resolve(None)

    def submit(self, command: list[Any]) -> None:
        self._index += 1
        self.state.apply(command_entry(self._index, self.stamp_ms, command))
        self.passes += command[0] == Command.COMPACTED

    def publish(self, *records: tuple[str, bytes | None], transaction: tuple[int, int] = (-1, -1)) -> None:
        builder = BatchBuilder(producer_id=transaction[0], producer_epoch=transaction[1])
        for key, value in records:
            builder.append(value, key.encode(), timestamp_ms=self.stamp_ms)
        self._index += 1
        batch = builder.build() if transaction[0] < 0 else bytes(transactional(builder.build()))
        entry = entry_with(self._index, self.state.next_offset, batch, self.stamp_ms)
        self.state.apply(entry)
        self.log.entries.append(entry)

    async def compact(self) -> None:
        """Run one pass if it is due."""
        self.cleaner.poll(self.stamp_ms)
        if self.cleaner._running:
            self._done = trio.Event()
            await self._done.wait()

    def visible(self, offset: int = 0) -> list[Record]:
        """Return the records that a reader sees from `offset`."""
        kept = self.state.live_entries()
        entries = [strip_entry(entry, kept) for entry in self.log.entries if entry.record_count]
        records = [record for entry in entries if entry.payload for record in iterate(batch_of(entry.payload))]
        return [record for record in records if record.offset >= offset]

    def pairs(self) -> list[tuple[str, bytes | None]]:
        return [((record.key or b"").decode(), record.value) for record in self.visible()]
