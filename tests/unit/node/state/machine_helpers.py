"""What test_machine.py shares with other tests."""

from __future__ import annotations

from node.state.machine import PartitionState
from plait.wire.batch import BatchBuilder
from replication.machine.interface import Entry
from tests.unit.node.memory_log import entry_with


def entry_of(state: PartitionState, index: int, producer: int, count: int, stamp_ms: int) -> Entry:
    """Build the producer's next batch in sequence."""
    known = state.producers.get(producer)
    sequence = known.batches[-1][1] + 1 if known is not None else 0
    builder = BatchBuilder(producer_id=producer, producer_epoch=0, base_sequence=sequence)
    for _ in range(count):
        builder.append(b"x" * count, timestamp_ms=stamp_ms)
    return entry_with(index, state.next_offset, builder.build(), stamp_ms)
