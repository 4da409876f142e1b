"""Loads a verified backup into an empty cluster. Every step is safe to repeat, so a second run resumes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import TypeVar

import trio

from plait import Client
from plait.cli.backup.directory import (
    DEFINITIONS,
    OFFSETS,
    Entry,
    Manifest,
    Section,
    abridged,
    read_entries,
    read_pages,
)
from plait.cli.backup.entries import list_definitions, list_pages, restore_entry, unfinished_restore
from plait.cli.backup.partition_transfer import import_page
from plait.cli.backup.record_limit import RecordLimit, first_unmet
from plait.cli.common.output import Progress
from plait.wire.errors import AlreadyExists, BadRequest, InUse, NotFound, PlaitError, StaleGeneration
from plait.wire.native.requests.backup import MARKER_PREFIX, BackupStrings
from plait.wire.native.requests.core import Change, Delete
from plait.wire.native.responses import Described, Empty
from plait.wire.queue_arguments import DURATION_MS_MAX

T = TypeVar("T")
REQUESTS_IN_FLIGHT = 16
STRINGS_BATCH_BYTES = 256 << 10
STRING_OVERHEAD_BYTES = 256
PARTITIONS_IN_FLIGHT = 4
SMALL_PARTITION_BYTES = 64 << 10
"""Up to this size, an import mostly waits for disk syncs, which concurrent imports share."""
SMALL_PARTITIONS_IN_FLIGHT = 32


class Restore:
    def __init__(
        self, directory: Path, manifest: Manifest, needed: list[RecordLimit], *, allow_anonymous: bool
    ) -> None:
        self._directory = directory
        self._manifest = manifest
        self._needed = needed
        self._allow_anonymous = allow_anonymous
        self.has_written = False
        self.resumed = False
        self.kept: list[Entry] = []
        """The cluster's own users and settings that took precedence over those in the backup."""

    async def run(self, client: Client) -> None:
        """Raises InUse or BadRequest before it writes anything, or any PlaitError afterwards."""
        connection = self._connection = client._connection
        existing, _, is_paged = await list_definitions(connection)
        if is_paged:
            async with aclosing(list_pages(connection, BackupStrings)) as first:
                existing += filter(None, [await anext(first, None)])
        self._check_target(existing, client.user)
        self._check_limits()
        own = {(each["type"], each["name"]) for each in existing if each["type"] in ("user", "setting")}
        early, late, topics = [], [], {}
        for entry in read_entries(self._directory, DEFINITIONS):
            if (entry["type"], entry.get("name")) in own:
                self.kept += [] if entry in existing else [entry]
            elif entry["type"] == "policy" and "expires" in entry["definition"]:
                early.append(entry | {"definition": entry["definition"] | {"expires": DURATION_MS_MAX}})
                late.append(entry)
            elif _is_late(entry):
                late.append(entry)
            elif entry["type"] not in ("authentication", "string"):
                early.append(entry)
            if entry["type"] in ("queue", "topic"):
                # An unused queue must not expire during the restore.
                topics[entry["name"]] = entry["settings"].pop("expires_ms", None)

        marker = MARKER_PREFIX + self._manifest.id
        self.has_written = True
        await restore_entry(connection, {"type": "topic", "name": marker, "settings": {}, "id": 0})
        await self._restore_entries("definitions", early, len(early))
        strings = (each for each in read_entries(self._directory, DEFINITIONS) if each["type"] == "string")
        await self._restore_entries("strings", _in_batches(strings) if is_paged else strings, None)
        await self._restore_messages()
        await self._restore_entries("offsets", self._offsets(topics), None)
        for name, expires_ms in topics.items():
            if expires_ms is not None:
                await connection.request(partial(Change, 0, name, {"expires_ms": expires_ms}), Described)
        await self._restore_entries("settings", late, len(late))
        with suppress(NotFound):  # a retry
            await connection.request(lambda: Delete(0, marker), Empty)

    def _check_target(self, existing: list[Entry], user: str) -> None:
        if backup_id := unfinished_restore(existing):
            if backup_id != self._manifest.id:
                raise InUse(
                    f"the cluster holds an incomplete restore of backup {backup_id}, and this is backup "
                    f"{self._manifest.id}; nothing was written: finish that restore, or start a new cluster"
                )
            self.resumed = True
            return
        if found := [f"{each['type']} {each['name']!r}" for each in existing if _is_content(each, user)]:
            raise InUse(
                f"the cluster is not empty: it has {abridged(found)}; nothing was written: "
                "restore into a new cluster, before clients connect to it"
            )
        requires_login = any(each["type"] == "authentication" for each in existing)
        if self._manifest.counts.get("authentication") and not (requires_login or self._allow_anonymous):
            raise BadRequest(
                "the backup is of a cluster that required logins, and this cluster does not; nothing was "
                "written: start it with --admin-password-file, or pass --allow-anonymous"
            )

    def _check_limits(self) -> None:
        assert self._connection.welcome is not None, "a request has been answered"
        limits = self._connection.welcome.limits
        if unmet := first_unmet(self._needed, limits):
            raise BadRequest(
                f"{unmet.cause}, and the cluster's record limit is {limits['max_record_bytes']:,} bytes; "
                f"nothing was written: restart every node with {unmet.flag}"
            )

    def _offsets(self, topics: Container[str]) -> Iterator[Entry]:
        # An omitted partition starts again at offset 0, so an old offset, or none, could skip new records.
        omitted = {(each.name, each.partition) for each in self._manifest.omitted}
        for entry in read_entries(self._directory, OFFSETS):
            if (topic := entry["topic"]) in topics:
                rows = [[row[0], 0, -1, ""] if (topic, row[0]) in omitted else row for row in entry["offsets"]]
                yield entry | {"offsets": rows}

    async def _restore_entries(self, label: str, entries: Iterable[Entry], total: int | None) -> None:
        async def restore(entry: Entry) -> None:
            try:
                await restore_entry(self._connection, entry)
            except PlaitError as error:
                if not (advice := _advice(entry, error)):
                    raise
                raise InUse(advice) from error
            progress.advance(1)

        with Progress(label, total) as progress:
            # Entries of one type do not depend on each other.
            for _, run in groupby(entries, lambda each: "topic" if each["type"] == "queue" else each["type"]):
                await _for_each(run, restore, REQUESTS_IN_FLIGHT)

    async def _restore_messages(self) -> None:
        async def hold(section: Section) -> None:
            page = next(read_pages(self._directory, section))
            await import_page(self._connection, section.name, section.partition, page, hold=True)
            progress.advance(1)

        async def load(section: Section) -> None:
            left_bytes = section.size_bytes
            for page in read_pages(self._directory, section):
                if await import_page(self._connection, section.name, section.partition, page):
                    progress.advance(left_bytes)
                    return
                progress.advance(len(page))
                left_bytes -= len(page)
            raise BadRequest(f"partition {section.partition} of {section.name} lacks pages; use another backup")

        sections = self._manifest.partitions
        # A loaded queue starts to move dead letters, and a partition that has received one refuses its import.
        with Progress("preparing", len(sections)) as progress:
            await _for_each_section(sections, hold)
        with Progress("messages", sum(each.size_bytes for each in sections), "bytes") as progress:
            await _for_each_section(sections, load)


def _in_batches(strings: Iterable[Entry]) -> Iterator[Entry]:
    batch: list[Entry] = []
    size_bytes = 0
    for entry in strings:
        size_bytes += len(entry["name"]) + len(entry["value"]) + STRING_OVERHEAD_BYTES
        if batch and size_bytes > STRINGS_BATCH_BYTES:
            yield {"type": "strings", "entries": batch}
            batch, size_bytes = [], len(entry["value"])
        batch.append(entry)
    if batch:
        yield {"type": "strings", "entries": batch}


def _is_content(entry: Entry, user: str) -> bool:
    """Return whether an entry makes a cluster non-empty. Settings and the administrator do not."""
    if entry["type"] == "user":
        return entry["name"] not in ("admin", user)
    return entry["type"] in ("queue", "topic", "exchange", "namespace", "string", "policy")


def _advice(entry: Entry, error: PlaitError) -> str:
    """Explain a refusal that a client caused by connecting early. Return "" for any other."""
    if entry["type"] == "offsets" and isinstance(error, StaleGeneration):
        return f"group {entry['group']!r} has active consumers; stop them, and run the restore again"
    if isinstance(error, AlreadyExists) and "name" in entry:
        return (
            f"a client created {entry['type']} {entry['name']!r} with other settings than the backup's; "
            "stop that client, delete what it created, and run the restore again"
        )
    return ""


def _is_late(entry: Entry) -> bool:
    """Return whether an entry could throttle the import of messages, or delete their topic."""
    return bool(
        entry["type"] in ("deadline", "quota")
        or (entry["type"] == "setting" and entry["name"] != "default_replicas")
    )


async def _for_each_section(sections: Sequence[Section], work: Callable[[Section], Awaitable[None]]) -> None:
    small = (each for each in sections if each.size_bytes <= SMALL_PARTITION_BYTES)
    large = (each for each in sections if each.size_bytes > SMALL_PARTITION_BYTES)
    await _for_each(small, work, SMALL_PARTITIONS_IN_FLIGHT)
    await _for_each(large, work, PARTITIONS_IN_FLIGHT)


async def _for_each(items: Iterable[T], work: Callable[[T], Awaitable[None]], concurrency: int) -> None:
    remaining = iter(items)

    async def worker() -> None:
        for item in remaining:
            await work(item)

    async with trio.open_nursery() as nursery:
        for _ in range(concurrency):
            nursery.start_soon(worker)
