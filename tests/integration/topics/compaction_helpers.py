"""What test_compaction.py shares with other tests."""

from __future__ import annotations

import plait
from node.node import NodeSettings
from replication.storage.settings import StorageSettings


async def newest(topic: plait.Topic) -> list[tuple[bytes | None, bytes | None]]:
    """What a reader from the start gets."""
    return [
        (message.key, message.value if message.has_value else None) async for message in topic.read(to_end=True)
    ]


SMALL = NodeSettings(
    storage=StorageSettings(
        wal_file_bytes=1 << 20,
        segment_own_bytes=1 << 18,
        janitor_interval_ms=50,
        split_after_ms=50,
        ballast_bytes=0,
    )
)
