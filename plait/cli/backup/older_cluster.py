"""Copies a cluster that is below feature level 8 to a backup directory, one partition after another.

Such a cluster has nodes before version 0.3, which cannot take a consistent snapshot of all partitions.
"""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from secrets import token_hex
from typing import BinaryIO

from plait.cli.backup.entries import list_definitions, list_pages, unfinished_restore
from plait.cli.backup.order import sources_first
from plait.cli.backup.partition_transfer import ExportInterrupted, PartitionExport
from plait.client.network.connection import Connection
from plait.common.progress import Progress
from plait.tools.backup.archive.cut import check_omitted
from plait.tools.backup.directory.files import (
    DEFINITIONS,
    FORMAT,
    MESSAGES,
    OFFSETS,
    Manifest,
    Section,
    checked_entry,
    complete,
    format_now,
    new_backup,
    write_item,
)
from plait.version import __version__
from plait.wire.backup.entries import (
    BindingEntry,
    DeadlineEntry,
    Entry,
    OffsetsEntry,
    SubscriptionEntry,
    TopicEntry,
)
from plait.wire.backup.operations import Omitted
from plait.wire.errors import InUse, NotFound, OutcomeUnknown, TimedOut, Unavailable
from plait.wire.native.pinning import PinnedName
from plait.wire.native.requests.backup import STRINGS_TOPIC, BackupOffsets, BackupStrings

PARTITION_ATTEMPTS = 10
"""Maximum attempts to copy one partition. A leader change restarts the copy."""


async def copy_older_cluster(connection: Connection, directory: Path, *, skip_unavailable: bool) -> Manifest:
    """Write a backup, and return its manifest. Raises PlaitError or OSError, and then leaves no files."""
    started = format_now()
    cluster_id = connection.cluster_id
    items, unavailable, strings_are_separate = await list_definitions(connection)
    # The typed entries are only inspected. The backup stores the raw items, as the cluster sent them.
    definitions = [checked_entry(item) for item in items]
    if backup_id := unfinished_restore(definitions):
        raise InUse(f"the restore of backup {backup_id} into this cluster is incomplete; finish it first")
    topics = sources_first(definitions)
    names = {STRINGS_TOPIC, *(topic.name for topic in topics)}
    copier = _Copier(connection, cluster_id, skip_unavailable)
    copier.omit([partition for partition in unavailable if partition.name in names])
    with new_backup(directory):
        counts: Counter[str] = Counter()
        # Offsets come before messages, so that no offset is past the end of its partition.
        with (directory / OFFSETS).open("wb") as file:
            async for item in list_pages(connection, BackupOffsets):
                write_item(file, item)
                entry = checked_entry(item)
                assert isinstance(entry, OffsetsEntry)
                counts["offsets"] += len(entry.offsets)
        with (directory / MESSAGES).open("wb") as file:
            sections, deleted = await copier.copy_topics(topics, file)
        with (directory / DEFINITIONS).open("wb") as file:
            for entry, item in zip(definitions, items, strict=True):
                if _topic_of(entry) not in deleted:
                    write_item(file, item)
                    counts[entry.type] += 1
            # Redis strings live in partition 0, the only one, of an internal topic. Version 0.1.0 has listed them
            # among the definitions above, but later versions list them separately.
            if strings_are_separate and (STRINGS_TOPIC, 0) not in copier.omitted:
                async for item in list_pages(connection, BackupStrings):
                    write_item(file, item)
                    counts["string"] += 1
        counts["message"] = sum(section.messages for section in sections)
        omitted = [partition for partition in copier.omitted.values() if partition.name not in deleted]
        manifest = Manifest(
            FORMAT, token_hex(8), __version__, cluster_id, started, format_now(), counts, sections, omitted
        )
        complete(directory, manifest)
    return manifest


class _Copier:
    """Copies partitions, and applies `--skip-unavailable` to those that cannot be read."""

    def __init__(self, connection: Connection, cluster_id: str, skip_unavailable: bool) -> None:
        self._connection = connection
        self._cluster_id = cluster_id
        self._skip_unavailable = skip_unavailable
        self.omitted: dict[tuple[str, int], Omitted] = {}
        """The partitions that the backup leaves out, by name and number."""

    def omit(self, partitions: list[Omitted]) -> None:
        check_omitted(partitions, self._skip_unavailable)  # raises unless the backup may lack them
        self.omitted |= {(partition.name, partition.partition): partition for partition in partitions}

    async def copy_topics(self, topics: list[TopicEntry], file: BinaryIO) -> tuple[list[Section], set[str]]:
        """Return the sections written, and the names of the queues and topics that were deleted meanwhile."""
        sections = []
        deleted = set()
        with Progress("partitions", sum(topic.settings["partitions"] for topic in topics)) as progress:
            for topic in topics:
                start_bytes = file.tell()
                try:
                    sections += await self._copy_topic(topic, file, progress)
                except NotFound:
                    # The topic was deleted meanwhile, unless the client has reconnected to another cluster.
                    if self._connection.cluster_id != self._cluster_id:
                        raise
                    file.truncate(file.seek(start_bytes))  # discards what was written of it
                    deleted.add(topic.name)
        return sections, deleted

    async def _copy_topic(self, topic: TopicEntry, file: BinaryIO, progress: Progress) -> list[Section]:
        name = topic.name
        sections = []
        # A pinned name includes the ids of the cluster and the topic, so it does not match a recreated topic.
        pinned = PinnedName(name, self._cluster_id, topic.id).encode()
        for number in range(topic.settings["partitions"]):
            if (name, number) in self.omitted:
                progress.advance(1)
                continue
            start_bytes = file.tell()
            try:
                sections.append(await _copy_partition(self._connection, name, pinned, number, file, progress))
            except (TimedOut, Unavailable, OutcomeUnknown):
                file.truncate(file.seek(start_bytes))
                _, unavailable, _ = await list_definitions(self._connection)  # raises if the whole cluster is down
                self.omit([_describe_omitted(name, number, unavailable)])
        return sections


def _describe_omitted(name: str, number: int, unavailable: list[Omitted]) -> Omitted:
    """Return the cluster's own description of a partition that could not be read, or else a bare one."""
    for partition in unavailable:
        if partition.name == name and partition.partition == number:
            return partition
    return Omitted(name, number, [])


async def _copy_partition(
    connection: Connection, name: str, pinned: str, number: int, file: BinaryIO, progress: Progress
) -> Section:
    start_bytes = file.tell()
    attempts = 0
    while True:
        export = PartitionExport(connection, pinned, number)
        messages = 0
        # The fraction of this partition that the progress bar has counted.
        shown = 0.0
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
    match entry:
        case TopicEntry():
            return entry.name
        case BindingEntry(to="queue"):
            return entry.destination
        case SubscriptionEntry() | DeadlineEntry():
            return entry.topic
    return None
