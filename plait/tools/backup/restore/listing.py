"""Lists the queues and topics that a restore could choose from, for the HTTP API."""

from __future__ import annotations

from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.store import Store
from plait.tools.backup.restore.sources import ArchivedBackup
from plait.wire.backup.restores import ArchivedNames, NamesQuery

NAMES_MAX = 100


async def list_names(url: str, cluster_id: str, key: bytes, query: NamesQuery) -> ArchivedNames:
    """Raises StoreFailed or BackupInvalid."""
    archive = Archive(Store(url), cluster_id, key)
    checkpoint = await (archive.checkpoint(query.checkpoint) if query.checkpoint else archive.choose(query.at_ms))
    backup = await ArchivedBackup.open(archive, checkpoint)
    names = sorted((name for name in backup.topics if query.q in name), key=lambda name: (len(name), name))
    return ArchivedNames(names[:NAMES_MAX], len(names), checkpoint.number, checkpoint.time_ms)
