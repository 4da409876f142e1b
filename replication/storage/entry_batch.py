"""Batches of consecutive entries that cache their WAL encoding.

The leader encodes a batch once, for its own log and for all followers. Followers write the received bytes
unchanged, including checksums. A slice of a batch is a plain list and has to be encoded again.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import Struct

from replication.machine.interface import Entry
from replication.runtime.environment import Buffer
from replication.storage.wal_format import encode_entries

JOIN_BELOW_BYTES = 2_048
"""Payloads are joined into one buffer if their mean size is below this. Larger ones are not copied."""


class EncodedEntries(Struct):
    """Entries in the WAL block encoding (see `wal_format`)."""

    group: int
    """The group id encoded in the records."""
    records: bytes
    payloads: Sequence[Buffer]
    """Either one joined buffer or one buffer per non-empty payload."""
    payload_bytes: int


class EntryBatch(list[Entry]):
    """Entries with consecutive indexes. Must not be modified."""

    __slots__ = ("encoded", "payload_bytes")

    def __init__(self, entries: Iterable[Entry], encoded: EncodedEntries | None = None) -> None:
        super().__init__(entries)
        self.encoded = encoded
        """The cached encoding, set when the batch is received or first written or sent."""
        self.payload_bytes = _sum(self) if encoded is None else encoded.payload_bytes


def payload_bytes_of(entries: Sequence[Entry]) -> int:
    return entries.payload_bytes if type(entries) is EntryBatch else _sum(entries)


def encode_entry_batch(group: int, entries: Sequence[Entry]) -> EncodedEntries:
    """Encode entries, using an EntryBatch's cache. Raises struct.error if a field is out of range.

    A local log id can differ from the cluster-wide group id, in which case the batch is encoded for each.
    """
    if type(entries) is not EntryBatch:
        return _encode(group, entries)
    if entries.encoded is None or entries.encoded.group != group:
        entries.encoded = _encode(group, entries)
    return entries.encoded


def _encode(group: int, entries: Sequence[Entry]) -> EncodedEntries:
    table: list[bytes] = []
    payloads: list[Buffer] = []
    payload_bytes = encode_entries(group, entries, table, payloads)
    if payload_bytes < JOIN_BELOW_BYTES * len(payloads):
        payloads = [b"".join(payloads)]
    return EncodedEntries(group, b"".join(table), payloads, payload_bytes)


def _sum(entries: Sequence[Entry]) -> int:
    size_bytes = 0
    for entry in entries:
        size_bytes += len(entry.payload)
    return size_bytes
