"""What test_dead_letter_outbox.py shares with other tests."""

from __future__ import annotations

from typing import cast

from node.records.cache import RecordCache
from replication.storage.log import GroupLog
from tests.unit.node.memory_log import MemoryLog, batch_entry


def source_of(*values: bytes) -> tuple[MemoryLog, RecordCache]:
    log = MemoryLog([batch_entry(offset + 1, offset, value) for offset, value in enumerate(values)])
    return log, RecordCache(cast(GroupLog, log))
