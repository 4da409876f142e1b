"""The storage engine: write-ahead log, segments, snapshots and crash recovery."""
