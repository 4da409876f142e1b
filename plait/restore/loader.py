"""The steps of a restore. Each is safe to repeat, so a second run resumes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from itertools import groupby
from typing import Literal

import cbor2

from plait.archive.errors import Damaged
from plait.archive.tasks import for_each
from plait.backup_directory.files import Entry, Section
from plait.backup_protocol.operations import (
    RANGES_MAX,
    AdvanceRestore,
    Cluster,
    DropTopic,
    PutEntry,
    PutPage,
    PutTopic,
)
from plait.progress import Progress
from plait.restore.sources import Backup
from plait.wire.errors import AlreadyExists, BadRequest, InUse, StaleGeneration
from plait.wire.native.requests.backup import MARKER_PREFIX

REQUESTS_IN_FLIGHT = 16
STRINGS_BATCH_BYTES = 256 << 10
STRING_OVERHEAD_BYTES = 256
PARTITIONS_IN_FLIGHT = 4
SMALL_PARTITION_BYTES = 64 << 10
"""Up to this size, an import mostly waits for disk syncs, which concurrent imports share."""
SMALL_PARTITIONS_IN_FLIGHT = 32


class Loader:
    def __init__(
        self,
        cluster: Cluster,
        backup: Backup,
        scope: Literal["cluster", "standby", "single"],
        names: Mapping[str, str] | None = None,
    ) -> None:
        """`names` gives the new name of each queue and topic to load. The default is all, unchanged."""
        self._cluster = cluster
        self._backup = backup
        self._scope = scope
        self._names = names or {name: name for name in backup.topics}
        self._deadlines = {e["topic"]: e["deadline_ms"] for e in backup.definitions if e["type"] == "deadline"}
        self.sections = [each for each in backup.manifest.partitions if each.name in self._names]

    def source_of(self, name: str) -> str:
        """A whole cluster's marker names the checkpoint, so its topics can carry over from a standby."""
        origin = self._backup.manifest.id if self._scope == "single" else self._backup.series
        return f"{origin}-{self._backup.topics[name]['id']}"

    async def drop_others(self, loading: Mapping[str, str]) -> None:
        """Delete what a standby has loaded, and the backup no longer has."""
        others = (
            each for each in loading.items() if each[0] not in self._names or self.source_of(each[0]) != each[1]
        )
        await for_each(others, lambda each: self._cluster.run(DropTopic(*each)), REQUESTS_IN_FLIGHT)

    async def put_entries(self, label: str, entries: Sequence[Entry]) -> None:
        async def put(entry: Entry) -> None:
            await self.put_entry(entry)
            progress.advance(1)

        with Progress(label, len(entries)) as progress:
            # Entries of one type do not depend on each other.
            for _, run in groupby(entries, lambda each: "topic" if each["type"] == "queue" else each["type"]):
                await for_each(run, put, REQUESTS_IN_FLIGHT)

    async def put_entry(self, entry: Entry) -> None:
        try:
            if entry["type"] in ("queue", "topic"):
                name = entry["name"]
                renamed = cbor2.dumps(entry | {"name": self._names[name]})
                await self._cluster.run(
                    PutTopic(renamed, self.source_of(name), self._deadlines.get(name, 0), self._scope)
                )
            elif entry["type"] in ("subscription", "offsets"):
                if entry["topic"] in self._names:
                    await self._cluster.run(PutEntry(cbor2.dumps(entry | {"topic": self._names[entry["topic"]]})))
            elif entry["type"] not in ("authentication", "deadline"):
                await self._cluster.run(PutEntry(cbor2.dumps(entry)))
        except StaleGeneration:
            raise InUse(
                f"group {entry['group']!r} has active consumers; stop them, and run the restore again"
            ) from None
        except AlreadyExists:
            if self._scope == "single" or "name" not in entry:
                raise
            raise InUse(
                f"a client created {entry['type']} {entry['name']!r} with other settings than the backup's; "
                "stop that client, delete what it created, and run the restore again"
            ) from None

    async def put_strings(self) -> None:
        batches: list[Entry] = []
        size_bytes = 0
        async for entry in self._backup.strings():
            size_bytes += len(entry["name"]) + len(entry["value"]) + STRING_OVERHEAD_BYTES
            if not batches or size_bytes > STRINGS_BATCH_BYTES:
                if len(batches) == REQUESTS_IN_FLIGHT:
                    await for_each(batches, self.put_entry, REQUESTS_IN_FLIGHT)
                    batches = []
                batches.append({"type": "strings", "entries": []})
                size_bytes = len(entry["value"])
            batches[-1]["entries"].append(entry)
        await for_each(batches, self.put_entry, REQUESTS_IN_FLIGHT)

    async def put_messages(self, sections: Sequence[Section]) -> None:
        async def load(section: Section) -> None:
            plan, left_bytes = self._backup.plan(section), section.size_bytes
            plan.name = self._names[section.name]
            plan.snapshot_bytes *= self._scope != "standby"
            if not (is_complete := (offset := await self._cluster.run(plan)) < 0):
                async for page in self._backup.pages(section, plan, offset):
                    is_complete = await self._cluster.run(PutPage(plan.name, section.partition, page))
                    progress.advance(len(page))
                    left_bytes -= len(page)
            if plan.snapshot_bytes and not is_complete:
                raise BadRequest(
                    f"partition {section.partition} of {section.name} lacks pages; use another backup"
                )
            progress.advance(left_bytes)

        if await self._backup.has_lost_tiers(sections):  # from here on, the loading topics protect those records
            raise Damaged("the checkpoint has expired")
        with Progress("messages", sum(each.size_bytes for each in sections), "bytes") as progress:
            await _for_each_section(sections, load)

    async def finish(self, pause_expiry: bool) -> list[str]:
        """Open the queues and topics for publishes. Return those whose expiry stays paused."""
        paused = {self._names[each.name] for each in self.sections if each.messages and pause_expiry}
        await advance(self._cluster, "loaded", self._names.values())
        await advance(self._cluster, "resumed", (name for name in self._names.values() if name not in paused))
        return sorted(paused)


async def put_marker(cluster: Cluster, backup_id: str) -> None:
    entry = {"type": "topic", "name": MARKER_PREFIX + backup_id, "settings": {}, "id": 0}
    await cluster.run(PutEntry(cbor2.dumps(entry)))


async def advance(cluster: Cluster, step: Literal["loaded", "resumed", "unmarked"], names: Iterable[str]) -> None:
    names = list(names)
    for start in range(0, len(names), RANGES_MAX):
        await cluster.run(AdvanceRestore(step, names[start : start + RANGES_MAX]))


async def _for_each_section(sections: Sequence[Section], work: Callable[[Section], Awaitable[None]]) -> None:
    small = (each for each in sections if each.size_bytes <= SMALL_PARTITION_BYTES)
    large = (each for each in sections if each.size_bytes > SMALL_PARTITION_BYTES)
    await for_each(small, work, SMALL_PARTITIONS_IN_FLIGHT)
    await for_each(large, work, PARTITIONS_IN_FLIGHT)
