"""What a recovery keeps and what it may lose. `plait recover --json` prints these fields."""

from __future__ import annotations

from pathlib import Path

from msgspec import Struct, field


class TopicReport(Struct):
    name: str
    kind: str
    partitions: int
    messages: int = 0
    """The backlog of a queue, or the retained messages of a topic."""
    last_write_ms: int = 0
    """The time of the newest surviving entry, or 0."""
    missing_partitions: list[int] = field(default_factory=list)
    """Partitions without a surviving replica. They start empty."""
    unconfirmed_partitions: list[int] = field(default_factory=list)
    """Partitions whose newest writes may be only on lost nodes or in lost files."""
    damaged_partitions: list[int] = field(default_factory=list)
    """Partitions that lost log entries, which may have been acks as well as messages."""
    unreadable_messages: int = 0
    aborted_messages: int = 0


class RewoundOffset(Struct, frozen=True):
    group: str
    topic: str
    partition: int
    committed: int
    end: int


class Report(Struct):
    node_id: int
    cluster_id: str
    """The id of the new cluster."""
    removed_nodes: list[int]
    damage: list[str]
    warnings: list[str]
    topics: list[TopicReport]
    rewound_offsets: list[RewoundOffset]
    size_bytes: int
    """An upper estimate of the messages to copy."""
    running_nodes: list[str] = field(default_factory=list)
    """The old members that may still be running."""


class RecoveryFailed(Exception):
    """The directory cannot be recovered. The message is for the operator."""


class Outcome(Struct, frozen=True):
    report: Report | None = None
    """None if this run found an interrupted recovery."""
    needed: bool = True
    """False for an undamaged one-node cluster."""
    archive: Path | None = None
    """The directory with the old files, or None if nothing was changed."""
