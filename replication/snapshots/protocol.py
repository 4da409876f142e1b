"""Encoding, settings and concurrency limits for snapshot transfers. Does no I/O.

A snapshot has two parts: the state machine's *state*, and the log *entries* that this state still refers to. The
receiver requests both from the sender, in chunks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from struct import Struct
from typing import Any

import msgspec
from msgspec import field

from plait.wire.errors import BadRequest, Overloaded, Unavailable
from replication.machine.interface import Entry, Range
from replication.runtime.crc import crc32c
from replication.runtime.environment import Buffer
from replication.runtime.peer_messages import parse
from replication.runtime.promise import Promise
from replication.snapshots.messages import StateChunk

CHANNEL = "snapshot"

_ROW = Struct("<QQBIqII")  # index, term, kind, record count, base offset, payload size, CRC

Response = tuple[list[Any], Sequence[Buffer]]
"""A response as the sender builds it: header and payload parts."""
ReceivedResponse = tuple[list[Any], memoryview]
"""A response as received: header and payload."""
Handler = Callable[[int, list[Any], memoryview], Promise[Response]]


@dataclass(frozen=True, slots=True)
class TransferSettings:
    chunk_bytes: int = 1 << 20
    """Payload size per response. A larger entry is sent on its own."""
    chunks_in_flight: int = 4
    """Maximum number of snapshot chunks requested but not yet received."""
    transfers_max: int = 4
    """Maximum concurrent transfers in each direction."""
    waiting_max: int = 1_024
    """Maximum queued transfers in each direction. Further ones are rejected."""
    wait_ms: int = 250
    """Delay before the receiver asks again after the sender answered that it is busy."""
    timeout_ms: int = 10_000
    """Timeout of one request."""
    tries: int = 5
    """Attempts per request before the transfer fails."""
    retry_ms: int = 200
    """Delay before retrying a failed request."""
    idle_ms: int = 15_000
    """Idle time after which the sender ends a transfer. Its slot is free much sooner; see `TransferSlots`."""
    linger_ms: int = 5_000
    """How long log compaction stays paused after the last entry is sent."""
    paced_ms: int = 1_000
    """Longest throttling delay for a response. Beyond this, the receiver is asked to retry."""
    hold_ms: int = 900_000
    """Longest time that a transfer may pause log compaction, to bound disk usage."""


class TransferCounters(msgspec.Struct):
    state_bytes_sent: int = 0
    entry_bytes_sent: int = 0
    state_bytes_received: int = 0
    entry_bytes_received: int = 0
    received: int = 0
    failed: int = 0
    paced_bytes_sent: int = 0
    """State and entry bytes sent to replicas that are being added."""
    waits: int = 0
    """Number of times a receiver was told to wait and ask again."""
    retries: int = 0
    """Number of requests that got no response."""
    bad_checksums: int = 0


def encode_entries(entries: Iterable[Entry]) -> list[Buffer]:
    """Encode each entry as a checksummed header followed by its payload."""
    parts: list[Buffer] = []
    for entry in entries:
        payload = entry.payload
        fields = entry.index, entry.term, entry.kind, entry.record_count, entry.base_offset, len(payload)
        # The checksum covers the header, with 0 in its CRC field, and then the payload.
        crc = crc32c(payload, crc32c(_ROW.pack(*fields, 0)))
        parts.append(_ROW.pack(*fields, crc))
        if len(payload):
            parts.append(payload)
    return parts


def decode_entries(data: memoryview) -> list[Entry] | None:
    """Decode the output of `encode_entries`, or return None if the data is corrupt."""
    entries: list[Entry] = []
    at = 0
    while at < len(data):
        if len(data) - at < _ROW.size:
            return None
        index, term, kind, record_count, offset, length, crc = _ROW.unpack_from(data, at)
        at += _ROW.size
        payload = data[at : at + length]
        row = _ROW.pack(index, term, kind, record_count, offset, length, 0)
        if len(payload) != length or crc32c(payload, crc32c(row)) != crc:
            return None
        if entries and index <= entries[-1].index:
            return None
        entries.append(Entry(index, term, kind, offset, record_count, payload))
        at += length
    return entries


class TransferSlots:
    """Limits concurrent transfers. Waiters are admitted in arrival order. A key is (node id, Raft group id).

    A transfer loses its slot or its place in the queue when its requests stop, because its receiver may have
    restarted or given up. Otherwise it could hold up a transfer that a Raft group needs to regain its quorum.
    """

    def __init__(self, active_max: int, waiting_max: int, idle_timeout_ns: int) -> None:
        self._active_max = active_max
        self._waiting_max = waiting_max
        self._idle_timeout_ns = idle_timeout_ns
        self.active: dict[tuple[int, int], int | None] = {}
        """Maps each transfer that holds a slot to the time of its last response, or None during a request."""
        self._waiting: dict[tuple[int, int], int] = {}  # time of each waiter's last request

    def try_acquire(self, key: tuple[int, int], now_ns: int) -> bool:
        """Return whether a transfer's request may be served now. Raises Overloaded if too many transfers wait.

        After True, call `mark_idle` once the request is served. The transfer keeps its slot between requests.
        """
        if key in self.active:
            self.active[key] = None
            return True
        # Drop the waiters and holders whose requests have stopped.
        for times_by_key in (self._waiting, self.active):
            for other, at_ns in list(times_by_key.items()):
                if at_ns is not None and now_ns - at_ns > self._idle_timeout_ns:
                    del times_by_key[other]
        if key not in self._waiting and len(self._waiting) >= self._waiting_max:
            raise Overloaded(f"too many snapshot transfers are queued (limit {self._waiting_max}); try again")
        self._waiting[key] = now_ns  # a key that is already waiting keeps its place in the dict's order
        free_slots = self._active_max - len(self.active)
        waiters_ahead = list(self._waiting).index(key)
        if waiters_ahead >= free_slots:
            return False
        del self._waiting[key]
        self.active[key] = None
        return True

    def mark_idle(self, key: tuple[int, int], now_ns: int) -> None:
        """Start the holder's idle timeout, because its request has been served."""
        if key in self.active:
            self.active[key] = now_ns

    def release(self, key: tuple[int, int]) -> None:
        self.active.pop(key, None)


def parse_ranges(skip: list[Any]) -> list[Range]:
    """Parse the index ranges that a receiver already has. Raises BadRequest."""
    ranges: list[Range] = []
    previous_last: int | None = None
    for item in skip:
        match item:
            case [int(first), int(last)] if first <= last and (previous_last is None or first > previous_last):
                ranges.append((first, last))
                previous_last = last
            case _:
                raise BadRequest("invalid snapshot request: the skip list must contain sorted, disjoint ranges")
    return ranges


class PartialState(msgspec.Struct):
    """A partly downloaded snapshot state."""

    index: int
    term: int
    size_bytes: int
    crc: int
    last_offset: int
    data: bytearray = field(default_factory=bytearray)

    @property
    def complete(self) -> bool:
        return len(self.data) >= self.size_bytes

    def same_as(self, other: PartialState) -> bool:
        """Return whether both are downloads of the same snapshot."""
        return (self.index, self.size_bytes, self.crc) == (other.index, other.size_bytes, other.crc)

    def intact(self) -> bool:
        return len(self.data) == self.size_bytes and crc32c(self.data) == self.crc


def parse_state_header(head: list[Any]) -> PartialState:
    """Start an empty download from the response header that describes a snapshot. Raises Unavailable."""
    chunk = parse(head, StateChunk)
    if chunk is None or chunk.size_bytes < 0:
        raise Unavailable("malformed response to a snapshot state request")
    return PartialState(chunk.index, chunk.term, chunk.size_bytes, chunk.crc, chunk.last_offset)
