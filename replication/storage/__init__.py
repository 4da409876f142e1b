"""The storage engine: write-ahead log, segments, snapshots and crash recovery.

Begin with `store.py`. Each Raft group has a log (`log.py`), and all of them append to one write-ahead log
(`wal.py`). When one of its files is full, `flush.py` moves what is still needed to segment and snapshot files.
`segment_cleaner.py` reclaims their space later, and `recovery.py` reads them all at startup.
"""
