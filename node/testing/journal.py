"""Remembers what was published, including messages that have since left their queue."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from msgspec import Struct, field

from cluster.catalogue.topics import Topic
from node.records.entries import KIND_BATCH, batch_of
from plait.wire.batch import Record, iterate
from replication.machine.interface import Entry

BYTES_MAX = 256 << 20
"""Beyond this, the oldest batches are forgotten."""
BATCH_OVERHEAD_BYTES = 300


class Batch(Struct, array_like=True):
    key: str
    """The name of the queue or topic, with its namespace."""
    partition: int
    count: int
    data: bytes
    is_aborted: bool = False


class Journal(Struct):
    batches: dict[tuple[int, int], Batch] = field(default_factory=dict)
    """The batches by (Raft group, first offset), oldest first.

    An entry that is applied again after a restart has the same pair, and so is recorded only once.
    """
    forgotten: dict[str, int] = field(default_factory=dict)
    """Maps a queue or topic to the number of its records that were dropped to stay within BYTES_MAX."""
    size_bytes: int = 0

    def add(self, topic: Topic, partition: int, entry: Entry) -> None:
        place = topic.groups[partition], entry.base_offset
        if entry.kind != KIND_BATCH or topic.internal or place in self.batches:
            return
        batch = Batch(topic.name, partition, entry.record_count, bytes(batch_of(entry.payload)))
        self.batches[place] = batch
        self.size_bytes += len(batch.data) + BATCH_OVERHEAD_BYTES
        while self.size_bytes > BYTES_MAX:
            oldest = self.batches.pop(next(iter(self.batches)))
            self.size_bytes -= len(oldest.data) + BATCH_OVERHEAD_BYTES
            self.forgotten[oldest.key] = self.forgotten.get(oldest.key, 0) + oldest.count

    def abort(self, group: int, first: int, last: int) -> None:
        """Mark the batches that begin at the offsets `first` to `last` as aborted."""
        offset = first
        while offset <= last:
            batch = self.batches.get((group, offset))
            if batch is None:
                offset += 1
            else:
                batch.is_aborted = True
                offset += batch.count

    def records(self, key: str, is_visible: Callable[[int, int], bool]) -> Iterator[tuple[int, Record]]:
        """Yield (partition, record) for the queue or topic `key`.

        `is_visible` gets the Raft group and first offset of each batch.
        """
        for place, batch in list(self.batches.items()):
            if batch.key == key and not batch.is_aborted and is_visible(*place):
                yield from ((batch.partition, record) for record in iterate(batch.data))

    def has(self, key: str) -> bool:
        return any(batch.key == key for batch in self.batches.values())

    def clear(self) -> None:
        self.batches = {}
        self.forgotten = {}
        self.size_bytes = 0
