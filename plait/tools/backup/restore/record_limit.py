"""The `--max-record-bytes` that a cluster needs to accept a backup.

That flag also raises the broker's batch limit. A restore sends a partition (a *section* of the backup) in *pages*,
one per request, and never splits a batch.
"""

from __future__ import annotations

import math
from collections.abc import Container, Mapping
from dataclasses import dataclass
from typing import Any

from plait.tools.backup.restore.sources import Backup
from plait.wire.batch.checks import MAX_BATCH_BYTES, MAX_RECORD_BYTES
from plait.wire.errors import BadRequest

PAGE_OVERHEAD_BYTES = 63 << 10
"""How far a page may exceed a broker's batch limit and still fit in a frame with its request."""


@dataclass(frozen=True, slots=True)
class RecordLimit:
    size_bytes: int
    broker_limit: str
    """The name of the broker's limit that must be at least `size_bytes`."""
    cause: str

    @property
    def flag(self) -> str:
        return f"--max-record-bytes {math.ceil(self.size_bytes / (1 << 20))}MiB"

    def is_met(self, limits: Mapping[str, Any]) -> bool:
        return bool(self.size_bytes <= limits[self.broker_limit])


async def needed_limits(backup: Backup, names: Container[str] | None = None) -> list[RecordLimit]:
    """Return the limits that the backup needs, or its named queues and topics, largest first."""
    needed = []
    if names is None:  # the whole backup, which also has the Redis strings
        names = backup.topics
        string_bytes = MAX_RECORD_BYTES  # the largest so far; those within the default limit do not matter
        async for entry in backup.strings():
            if len(entry.value) > string_bytes:
                string_bytes = len(entry.value)
                cause = f"string {entry.name!r} has {string_bytes:,} bytes"
                needed.append(RecordLimit(string_bytes, "max_record_bytes", cause))
    for topic in backup.topics.values():
        size_bytes = topic.settings.get("max_record_bytes")
        if size_bytes and topic.name in names:
            cause = f"{topic.label} has max_record_bytes={size_bytes:,}"
            needed.append(RecordLimit(size_bytes, "max_record_bytes", cause))
    for section in backup.manifest.partitions:
        may_have_large_batch = section.size_bytes > MAX_BATCH_BYTES  # the size of the whole partition
        if may_have_large_batch and section.name in names:
            size_bytes = backup.largest_page_bytes(section)
            cause = f"{section.name!r} holds a message or batch of {size_bytes / (1 << 20):.1f} MiB"
            batch_limit_bytes = size_bytes - PAGE_OVERHEAD_BYTES  # the lowest limit under which this page fits
            needed.append(RecordLimit(batch_limit_bytes, "max_batch_bytes", cause))
    return sorted(needed, key=lambda limit: -limit.size_bytes)


def first_unmet(needed: list[RecordLimit], limits: Mapping[str, Any] | None = None) -> RecordLimit | None:
    """Return the first of `needed` that exceeds a broker's `limits`.

    Without `limits`, compare with the default limits of a broker that serves only Plait's own protocol.
    """
    limits = limits or {"max_record_bytes": MAX_RECORD_BYTES, "max_batch_bytes": MAX_BATCH_BYTES}
    return next((limit for limit in needed if not limit.is_met(limits)), None)


async def check_limits(backup: Backup, limits: Mapping[str, int], names: Container[str] | None = None) -> None:
    """Raise BadRequest if a cluster's limits are too low for the backup, or its named queues and topics."""
    unmet = first_unmet(await needed_limits(backup, names), limits)
    if unmet:
        raise BadRequest(
            f"{unmet.cause}, and the cluster's record limit is {limits['max_record_bytes']:,} bytes; "
            f"nothing was written: restart every node with {unmet.flag}"
        )
