"""The requests with which a replica pulls a snapshot from another node, and their responses.

A snapshot has two parts: the state machine's *state*, and the log *entries* that this state still refers to. In a
request, `size_bytes` is the size of the chunk that is wanted.
"""

from __future__ import annotations

from replication.runtime.peer_messages import Message


class FetchState(Message):
    """Asks for a chunk of the state of the snapshot at log `index`. The response is StateChunk or Wait."""

    TAG = "state"
    group: int
    index: int
    position: int
    size_bytes: int


class StateChunk(Message):
    """Describes the sender's whole snapshot. The payload is the requested chunk."""

    TAG = "state"
    index: int
    term: int
    size_bytes: int
    crc: int
    last_offset: int


class FetchEntries(Message):
    """Asks for log entries that a snapshot still needs. The response is EntriesChunk, SnapshotMoved or Wait."""

    TAG = "entries"
    group: int
    index: int
    offset: int
    """Where to continue. After the first request, this is the `next_offset` of the previous chunk."""
    size_bytes: int
    skip: list[list[int]]
    """The [first, last] log indexes of each range that the receiver already has."""


class EntriesChunk(Message):
    """The payload is the result of `encode_entries`."""

    TAG = "entries"
    index: int
    next_offset: int | None
    """None after the last chunk."""


class SnapshotMoved(Message):
    """The sender has replaced the requested snapshot with one at another log index."""

    TAG = "moved"
    index: int


class Wait(Message):
    """The sender is busy, so the receiver must repeat its request later."""

    TAG = "wait"
    wait_ms: int


class Hurry(Message):
    """Asks the snapshot's sender to stop throttling the disk reads of its transfers for a while."""

    TAG = "hurry"
