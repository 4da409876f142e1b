"""Copies a running cluster to a backup directory."""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime
from pathlib import Path
from secrets import token_hex
from typing import BinaryIO

from plait.cli.backup.directory import (
    DEFINITIONS,
    FORMAT,
    MESSAGES,
    OFFSETS,
    Entry,
    Manifest,
    Section,
    complete,
    new_backup,
    write_item,
)
from plait.cli.backup.entries import list_definitions, list_offsets, unfinished_restore
from plait.cli.backup.order import sources_first
from plait.cli.common.output import Progress
from plait.client.connection import Connection
from plait.client.partition_transfer import ExportInterrupted, PartitionExport
from plait.version import __version__
from plait.wire.errors import InUse, NotFound
from plait.wire.pinning import PinnedName

PARTITION_ATTEMPTS = 10
"""How often the copy of one partition may start, which it does again after a leader change."""


async def create_backup(connection: Connection, directory: Path) -> Manifest:
    """Raises PlaitError or OSError, and then leaves the directory empty."""
    started, cluster_id = _now(), connection.cluster_id
    definitions = await list_definitions(connection)
    if backup_id := unfinished_restore(definitions):
        raise InUse(f"the restore of backup {backup_id} into this cluster is incomplete; finish it first")
    with new_backup(directory):
        counts: Counter[str] = Counter()
        # Offsets come before messages, so that no offset is past the end of its partition.
        with (directory / OFFSETS).open("wb") as file:
            async for entry in list_offsets(connection):
                write_item(file, entry)
                counts["offsets"] += len(entry["offsets"])
        with (directory / MESSAGES).open("wb") as file:
            sections, deleted = await _copy_topics(connection, cluster_id, sources_first(definitions), file)
        with (directory / DEFINITIONS).open("wb") as file:
            for entry in definitions:
                if _topic_of(entry) not in deleted:
                    write_item(file, entry)
                    counts[entry["type"]] += 1
        counts["message"] = sum(each.messages for each in sections)
        manifest = Manifest(FORMAT, token_hex(8), __version__, cluster_id, started, _now(), counts, sections)
        complete(directory, manifest)
    return manifest


async def _copy_topics(
    connection: Connection, cluster_id: str, topics: list[Entry], file: BinaryIO
) -> tuple[list[Section], set[str]]:
    """Return the sections written, and the names of the queues and topics that were deleted meanwhile."""
    sections, deleted = [], set()
    with Progress("partitions", sum(each["settings"]["partitions"] for each in topics)) as progress:
        for topic in topics:
            start_bytes, name = file.tell(), topic["name"]
            pinned = PinnedName(name, cluster_id, topic["id"]).encode()
            try:
                sections += [
                    await _copy_partition(connection, name, pinned, number, file, progress)
                    for number in range(topic["settings"]["partitions"])
                ]
            except NotFound:
                if connection.cluster_id != cluster_id:
                    raise
                file.truncate(file.seek(start_bytes))
                deleted.add(name)
    return sections, deleted


async def _copy_partition(
    connection: Connection, name: str, pinned: str, number: int, file: BinaryIO, progress: Progress
) -> Section:
    start_bytes, attempts = file.tell(), 0
    while True:
        export, messages, shown = PartitionExport(connection, pinned, number), 0, 0.0
        try:
            while (page := await export.read()) is not None:
                write_item(file, bytes(page.data))
                messages += page.records
                share = min(1.0, messages / max(1, export.records))
                progress.advance(share - shown)
                shown = share
        except ExportInterrupted:
            attempts += 1
            if attempts == PARTITION_ATTEMPTS:
                raise
            file.truncate(file.seek(start_bytes))
            progress.advance(-shown)
        else:
            progress.advance(1 - shown)
            return Section(name, number, start_bytes, file.tell() - start_bytes, messages)


def _topic_of(entry: Entry) -> str | None:
    """Return the queue or topic without which an entry cannot be restored."""
    if entry["type"] in ("queue", "topic"):
        return entry.get("name")
    return entry.get("destination" if entry.get("to") == "queue" else "topic")


def _now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
