"""Loads a verified backup into an empty cluster. Every step is safe to repeat, so a second run resumes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import TypeVar

import trio

from plait import Client
from plait.cli.backup.directory import DEFINITIONS, MESSAGES, OFFSETS, Entry, Manifest, Section, read_items
from plait.cli.backup.entries import MARKER_PREFIX, list_definitions, restore_entry, unfinished_restore
from plait.cli.common.output import Progress
from plait.client.partition_transfer import import_page
from plait.wire.errors import BadRequest, InUse, NotFound
from plait.wire.messages import Change, Delete, Described, Empty

T = TypeVar("T")
REQUESTS_IN_FLIGHT = 16
PARTITIONS_IN_FLIGHT = 4
SMALL_PARTITION_BYTES = 64 << 10
"""Up to this size, an import mostly waits for disk syncs, which concurrent imports share."""
SMALL_PARTITIONS_IN_FLIGHT = 32
NAMES_SHOWN = 5


class Restore:
    def __init__(self, directory: Path, manifest: Manifest, *, allow_anonymous: bool) -> None:
        self._directory = directory
        self._manifest = manifest
        self._allow_anonymous = allow_anonymous
        self.has_written = False
        self.resumed = False
        self.kept: list[Entry] = []
        """The cluster's own users and settings that took precedence over those in the backup."""

    async def run(self, client: Client) -> None:
        """Raises InUse or BadRequest before it writes anything, or any PlaitError afterwards."""
        connection = self._connection = client._connection
        existing = await list_definitions(connection)
        self._check_target(existing, client.user)
        own = {(each["type"], each["name"]) for each in existing if each["type"] in ("user", "setting")}
        early, late, topics = [], [], {}
        for entry in self._entries(DEFINITIONS):
            if (entry["type"], entry.get("name")) in own:
                self.kept += [] if entry in existing else [entry]
            elif _is_late(entry):
                late.append(entry)
            elif entry["type"] != "authentication":
                early.append(entry)
            if entry["type"] in ("queue", "topic"):
                # An unused queue must not expire during the restore.
                topics[entry["name"]] = entry["settings"].pop("expires_ms", None)

        marker = MARKER_PREFIX + self._manifest.id
        self.has_written = True
        await restore_entry(connection, {"type": "topic", "name": marker, "settings": {}, "id": 0})
        await self._restore_entries("definitions", early, len(early))
        await self._restore_messages()
        offsets = (each for each in self._entries(OFFSETS) if each["topic"] in topics)
        await self._restore_entries("offsets", offsets, None)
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
            more = f" and {len(found) - NAMES_SHOWN:,} more" if len(found) > NAMES_SHOWN else ""
            raise InUse(
                f"the cluster is not empty: it has {', '.join(found[:NAMES_SHOWN])}{more}; nothing was written: "
                "restore into a new cluster, before clients connect to it"
            )
        requires_login = any(each["type"] == "authentication" for each in existing)
        if self._manifest.counts.get("authentication") and not (requires_login or self._allow_anonymous):
            raise BadRequest(
                "the backup is of a cluster that required logins, and this cluster does not; nothing was "
                "written: start it with --admin-password-file, or pass --allow-anonymous"
            )

    def _entries(self, name: str) -> Iterator[Entry]:
        with (self._directory / name).open("rb") as file:
            yield from read_items(file)

    async def _restore_entries(self, label: str, entries: Iterable[Entry], total: int | None) -> None:
        async def restore(entry: Entry) -> None:
            await restore_entry(self._connection, entry)
            progress.advance(1)

        with Progress(label, total) as progress:
            # Entries of one type do not depend on each other.
            for _, run in groupby(entries, lambda each: "topic" if each["type"] == "queue" else each["type"]):
                await _for_each(run, restore, REQUESTS_IN_FLIGHT)

    async def _restore_messages(self) -> None:
        async def hold(section: Section) -> None:
            page = next(self._pages(section))
            await import_page(self._connection, section.name, section.partition, page, hold=True)
            progress.advance(1)

        async def load(section: Section) -> None:
            left_bytes = section.size_bytes
            for page in self._pages(section):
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

    def _pages(self, section: Section) -> Iterator[bytes]:
        with (self._directory / MESSAGES).open("rb") as file:
            file.seek(section.start_bytes)
            yield from read_items(file, section.start_bytes + section.size_bytes)


def _is_content(entry: Entry, user: str) -> bool:
    """Return whether an entry makes a cluster non-empty. Settings and the administrator do not."""
    if entry["type"] == "user":
        return entry["name"] not in ("admin", user)
    return entry["type"] in ("queue", "topic", "exchange", "namespace", "string")


def _is_late(entry: Entry) -> bool:
    """Return whether an entry could throttle the import of messages, or delete their topic."""
    return bool(
        entry["type"] == "deadline" or (entry["type"] == "setting" and entry["name"] != "default_replicas")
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
