"""What test_transactions.py shares with other tests."""

from __future__ import annotations

from typing import Any

from node.delivery.attributes import RecordAttributes
from node.records.entries import KIND_BATCH, encode_batch
from node.state.machine import PartitionState
from plait.wire.batch import BatchBuilder, assigned
from plait.wire.batch.header import transactional
from replication.machine.interface import Entry
from tests.partition_commands import Command
from tests.unit.node.memory_log import command_entry

UNTIL_MS = 1_000_000


class Log:
    """A partition's state. Each entry is also applied to a freshly restored replica and compared."""

    def __init__(self, is_queue: bool) -> None:
        self.state = PartitionState(is_queue)
        self._index = 0

    def command(self, stamp_ms: int, *command: Any) -> Any:
        self._index += 1
        return self._apply(command_entry(self._index, stamp_ms, list(command)))

    def publish(
        self,
        stamp_ms: int,
        count: int = 1,
        producer_id: int = -1,
        sequence: int = 0,
        attributes: tuple[RecordAttributes, ...] = (),
    ) -> None:
        self._index += 1
        if producer_id < 0:
            builder = BatchBuilder()
        else:
            builder = BatchBuilder(producer_id=producer_id, producer_epoch=0, base_sequence=sequence)
        for _ in range(count):
            builder.append(b"x", timestamp_ms=1)
        batch = builder.build()
        offset = self.state.next_offset
        parts = assigned(batch if producer_id < 0 else bytes(transactional(batch)), offset, 0)
        payload = encode_batch(stamp_ms, (0, 0), parts, attributes)
        self._apply(Entry(self._index, 1, KIND_BATCH, offset, count, payload))

    def _apply(self, entry: Entry) -> Any:
        other = PartitionState(self.state.is_queue)
        other.restore(self.state.snapshot())
        (result,) = self.state.apply(entry)
        other.apply(entry)
        assert other.snapshot() == self.state.snapshot(), "a replica that was restored differs"
        return result

    def begin(self, stamp_ms: int, producer_id: int) -> None:
        assert self.command(stamp_ms, Command.BEGIN_TRANSACTION, producer_id, 0, UNTIL_MS) is None

    def end(self, stamp_ms: int, producer_id: int, committed: bool) -> None:
        self.command(stamp_ms, Command.END_TRANSACTION, producer_id, 0, committed, UNTIL_MS)
