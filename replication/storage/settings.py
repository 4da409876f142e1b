"""Storage engine settings.

All Raft groups append to one write-ahead log (WAL). A *flush* copies the entries of a full WAL file to *segment*
files, and takes snapshots of the groups. *Live* bytes are those that are still needed.
"""

from __future__ import annotations

from dataclasses import dataclass

MEBIBYTE = 1 << 20
STEP_BYTES_MIN = 64 * 1024


@dataclass(frozen=True, slots=True)
class StorageSettings:
    """Sizes and intervals of one node's storage. The defaults suit a broker; tests make them tiny."""

    wal_file_bytes: int = 32 * MEBIBYTE
    """Preallocated size of a write-ahead log file; a full one is flushed to segments."""
    wal_file_entries: int = 65_536
    """Maximum entries per WAL file. Bounds the memory used by many small entries."""
    wal_write_bytes: int = 8 * MEBIBYTE
    """Maximum bytes per group commit."""
    wal_files_waiting_max: int = 2
    """Full WAL files that may await flushing before `Store.pressure` becomes "busy"."""
    wal_backlog_bytes: int = 32 * MEBIBYTE
    """Bytes waiting for a stalled WAL at which the node accepts no more entries, as leader or as follower."""
    hung_after_ms: int = 5_000
    """Time without a completed write after which the disk is hung. It recovers after as long without a stall."""
    seal_after_ms: int = 50
    """Idle time before the WAL writes an empty block that tells recovery all earlier blocks were synced."""
    segment_own_bytes: int = 4 * MEBIBYTE
    """A group with at least this many bytes in a flush gets its own segment file."""
    keep_wal_entry_bytes: int = 12 * 1024
    """Size from which a payload may stay in its WAL file. Reading smaller ones from there takes too many seeks."""
    keep_wal_percent: int = 70
    """A WAL file becomes a segment, instead of being copied, if its large live payloads fill this share of it.

    Large means at least `keep_wal_entry_bytes`. The share is below 75, because padding takes up to a quarter of a
    block that has one such payload.
    """
    split_after_ms: int = 60_000
    """Once much of a kept WAL file is no longer needed, the rest is copied to new files after this time."""
    segment_index_bytes: int = 64 * 1024
    """Distance between two points of a segment's sparse index."""
    large_snapshot_bytes: int = 512 * 1024
    """Size from which a group's snapshot is not replaced at every flush."""
    snapshot_log_percent: int = 50
    """A flush replaces a large snapshot once the log after it has reached this share of the snapshot's size."""
    snapshot_defer_ms: int = 600_000
    """Longest time that flushed entries wait for a snapshot, without which their space cannot be reclaimed."""
    compact_below_percent: int = 25
    """A segment file with less than this share of live bytes is rewritten."""
    compact_bytes_per_s: int = 32 * MEBIBYTE
    """Read rate limit for segment compaction."""
    step_bytes: int = STEP_BYTES_MIN
    """Size of the smallest step of background work."""
    shards: int = 1
    """The number of nodes that share the disk."""
    low_space_bytes: int = 256 * MEBIBYTE
    """Free disk space below which `Store.pressure` is "low"."""
    critical_space_bytes: int = 96 * MEBIBYTE
    """Free disk space below which `Store.pressure` is "critical"."""
    ballast_bytes: int = 16 * MEBIBYTE
    """Size of the reserve file that is deleted when the disk is full, so that a flush can still run."""
    start_reserve_bytes: int = 4 * MEBIBYTE
    """Size of the reserve file that only a start deletes, so that a node with a full disk can start."""
    janitor_interval_ms: int = 1_000
    """Interval between segment cleaner passes and free space checks."""
    scrub_bytes_per_s: int = 4 * MEBIBYTE
    """A host's read rate limit for background checksum verification. 0 disables scrubbing."""
