"""An in-memory partition log that can simulate cache misses."""

from __future__ import annotations

from collections.abc import Sequence
from struct import pack_into

from node.delivery.attributes import RecordAttributes
from node.records.entries import KIND_BATCH, KIND_COMMANDS, encode_batch, encode_commands
from plait.wire.batch import BatchBuilder, assigned, checksum, read_header
from plait.wire.errors import StorageDamaged
from replication.machine.interface import Entry


def batch_entry(
    index: int,
    offset: int,
    *values: bytes,
    stamp_ms: int = 1,
    compression: str = "none",
    headers: Sequence[tuple[str, bytes]] = (),
) -> Entry:
    """An entry with a batch of these values."""
    builder = BatchBuilder(compression=compression)
    for value in values:
        builder.append(value, headers=headers, timestamp_ms=1_000)
    return entry_with(index, offset, builder.build(), stamp_ms)


def entry_with(
    index: int, offset: int, batch: bytes, stamp_ms: int = 1, attributes: Sequence[RecordAttributes] = ()
) -> Entry:
    """Build an entry from a batch and its record attributes."""
    payload = encode_batch(stamp_ms, (0, 0), assigned(batch, offset, 0), attributes)
    return Entry(index, 1, KIND_BATCH, offset, read_header(batch).count, payload)


def command_entry(index: int, stamp_ms: int, *commands: list[object]) -> Entry:
    """An entry with commands."""
    return Entry(index, 1, KIND_COMMANDS, 0, 0, encode_commands(stamp_ms, commands))


def claiming(batch: bytes, count: int) -> bytes:
    """Forge the record count in a batch header."""
    forged = bytearray(batch)
    pack_into(">i", forged, 23, count - 1)
    pack_into(">i", forged, 57, count)
    pack_into(">I", forged, 17, checksum(forged))
    return bytes(forged)


class MemoryLog:
    """The part of GroupLog that fetches and deliveries use."""

    def __init__(self, entries: list[Entry]) -> None:
        self.entries = entries
        self.hot_from = 0  # offsets below this are not cached
        self.reads = 0
        self.damaged = self.defers = False
        self.truncation_count = 0

    def cached_from_offset(self, offset: int, max_bytes: int) -> list[Entry] | None:
        return None if offset < self.hot_from else self._from(offset, max_bytes)

    read_nowait = cached_from_offset

    async def read_from_offset(self, offset: int, max_bytes: int) -> list[Entry]:
        self.reads += 1
        if self.damaged:
            raise StorageDamaged("the disk has lost it")
        return self._from(offset, max_bytes)

    def _from(self, offset: int, max_bytes: int) -> list[Entry]:
        found: list[Entry] = []
        for entry in self.entries:
            if entry.record_count and entry.base_offset + entry.record_count > offset:
                found.append(entry)
                max_bytes -= len(entry.payload)
                if max_bytes <= 0:
                    break
        return found
