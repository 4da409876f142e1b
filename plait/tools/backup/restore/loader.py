"""The steps of a restore. Each is safe to repeat, so a second run resumes.

The loader deletes only queues and topics that are still loading, and never during a restore by name.

An *entry* is a saved definition, Redis string or set of committed offsets, and a *section* is a saved partition.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Container, Iterable, Mapping, Sequence
from itertools import groupby
from typing import Literal

from msgspec.structs import replace

from plait.common.progress import Progress
from plait.tools.backup.archive.errors import Damaged
from plait.tools.backup.archive.tasks import for_each
from plait.tools.backup.directory.files import Section
from plait.tools.backup.restore.sources import Backup
from plait.wire.backup.entries import (
    AuthenticationEntry,
    DeadlineEntry,
    Entry,
    ExchangeEntry,
    NamespaceEntry,
    OffsetsEntry,
    StringEntry,
    StringsEntry,
    SubscriptionEntry,
    TopicEntry,
    encode_entry,
)
from plait.wire.backup.operations import (
    IMPORT_COMPLETE,
    RANGES_MAX,
    AdvanceRestore,
    Cluster,
    DropTopic,
    PutEntry,
    PutPage,
    PutTopic,
)
from plait.wire.errors import AlreadyExists, BadRequest, InUse, StaleGeneration

REQUESTS_IN_FLIGHT = 16
STRINGS_BATCH_BYTES = 256 << 10
STRING_OVERHEAD_BYTES = 256
PARTITIONS_IN_FLIGHT = 4
SMALL_PARTITION_BYTES = 64 << 10
"""Up to this size, an import mostly waits for disk syncs, which concurrent imports share."""
SMALL_PARTITIONS_IN_FLIGHT = 32


class Loader:
    """Writes parts of a backup to a cluster.

    The scope is "cluster" for a whole restore, and "single" for a restore by name. In the scope "standby",
    partitions get no snapshot, so that later checkpoints can add batches.
    """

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
        self._deadlines = {
            entry.topic: entry.deadline_ms for entry in backup.definitions if isinstance(entry, DeadlineEntry)
        }
        self.sections = [section for section in backup.manifest.partitions if section.name in self._names]

    def source_of(self, name: str) -> str:
        """Return the id with which the cluster marks a queue or topic as loading.

        In a restore by name, the id includes the checkpoint. For a whole cluster, it stays the same from one
        checkpoint to the next, so that a standby keeps what it has loaded.
        """
        prefix = self._backup.manifest.id if self._scope == "single" else self._backup.series
        return f"{prefix}-{self._backup.topics[name].id}"

    def continued(self, loading: Mapping[str, str]) -> set[str]:
        """Return the backup's queues and topics that are already loading from the same source."""
        return {name for name, new_name in self._names.items() if loading.get(new_name) == self.source_of(name)}

    async def drop_others(self, loading: Mapping[str, str], misfits: Container[str]) -> None:
        """Delete the loading queues and topics that this backup cannot continue.

        `loading` maps each name to its source id (see `source_of`). `misfits` names those that have the right
        source, but must be loaded again all the same.
        """
        assert self._scope != "single", "the others belong to other restores"
        continued = self.continued(loading)
        is_standby = self._scope == "standby"  # `by_follower` is the encoded name for this
        drops = [
            DropTopic(name, source, by_follower=is_standby)
            for name, source in loading.items()
            if name not in continued or name in misfits
        ]
        await for_each(drops, self._cluster.run, REQUESTS_IN_FLIGHT)

    async def put_entries(self, label: str, entries: Sequence[Entry]) -> None:
        """Write entries in order, but consecutive ones of the same type concurrently.

        Token issuers go one at a time, because the order of their creation matters.
        """

        def type_of(entry: Entry) -> str:
            return "topic" if isinstance(entry, TopicEntry) else entry.type  # queues and topics form one group

        async def put(entry: Entry) -> None:
            await self.put_entry(entry)
            progress.advance(1)

        with Progress(label, len(entries)) as progress:
            for kind, same_type in groupby(entries, type_of):
                await for_each(same_type, put, 1 if kind == "issuer" else REQUESTS_IN_FLIGHT)

    async def put_entry(self, entry: Entry) -> None:
        """Write one entry. Raises InUse if it conflicts with an active consumer, or with what a client created."""
        operation = self._operation_for(entry)
        if operation is None:
            return
        try:
            await self._cluster.run(operation)
        except StaleGeneration:  # a group with members refuses commits from outside
            assert isinstance(entry, OffsetsEntry)
            raise InUse(
                f"group {entry.group!r} has active consumers; stop them, and run the restore again"
            ) from None
        except AlreadyExists:
            if self._scope == "single":
                raise
            if not isinstance(entry, TopicEntry | SubscriptionEntry | ExchangeEntry | NamespaceEntry):
                raise
            raise InUse(
                f"a client created {entry.type} {entry.name!r} with other settings than the backup's; "
                "stop that client, delete what it created, and run the restore again"
            ) from None

    async def put_strings(self) -> None:
        batches: list[Entry] = []
        async for batch in _batched(self._backup.strings()):
            batches.append(batch)
            if len(batches) == REQUESTS_IN_FLIGHT:
                await for_each(batches, self.put_entry, REQUESTS_IN_FLIGHT)
                batches = []
        await for_each(batches, self.put_entry, REQUESTS_IN_FLIGHT)

    async def put_messages(self, sections: Sequence[Section]) -> None:
        """Import partitions whose queues and topics are loading."""
        # *Tiered* records stay in the archive, and the restored partitions only refer to them. Once their
        # checkpoint has expired, the archiver deletes them, unless a topic is loading. The topics are loading by
        # now, so if the checkpoint has not expired yet, its records are safe.
        if await self._backup.has_lost_tiers(sections):
            raise Damaged("the checkpoint has expired")
        with Progress("messages", sum(section.size_bytes for section in sections), "bytes") as progress:
            await for_each_section(sections, lambda section: self._put_partition(section, progress))

    async def finish(self, pause_expiry: bool) -> list[str]:
        """End the loading of the queues and topics. Return those whose expiry stays paused.

        Messages do not expire in a queue or topic that is loading. With `pause_expiry`, expiry stays paused in
        those that have messages.
        """
        assert self._scope != "standby"
        paused = set()
        if pause_expiry:
            paused = {self._names[section.name] for section in self.sections if section.messages}
        await advance(self._cluster, "loaded", self._names.values())
        await advance(self._cluster, "resumed", (name for name in self._names.values() if name not in paused))
        return sorted(paused)

    def _operation_for(self, entry: Entry) -> PutTopic | PutEntry | None:
        match entry:
            case TopicEntry(name):
                renamed = encode_entry(replace(entry, name=self._names[name]))
                return PutTopic(renamed, self.source_of(name), self._deadlines.get(name, 0), self._scope)
            case SubscriptionEntry() | OffsetsEntry():
                if entry.topic not in self._names:
                    return None
                return PutEntry(encode_entry(replace(entry, topic=self._names[entry.topic])))
            case AuthenticationEntry() | DeadlineEntry():
                # An AuthenticationEntry only records that logins were required. A DeadlineEntry is a Redis key's
                # expiry time, which PutTopic carries.
                return None
        return PutEntry(encode_entry(entry))

    async def _put_partition(self, section: Section, progress: Progress) -> None:
        """Begin or continue a partition's import, and send the pages that it lacks."""
        plan = self._backup.plan(section)  # a request that describes the import
        plan.name = self._names[section.name]
        if self._scope == "standby":
            plan.snapshot_bytes = 0  # no snapshot will follow the batches
        offset = await self._cluster.run(plan)  # begins the import, and returns the offset to continue at
        is_complete = offset == IMPORT_COMPLETE
        sent_bytes = 0
        if not is_complete:
            async for page in self._backup.pages(section, plan, offset):
                is_complete = await self._cluster.run(PutPage(plan.name, section.partition, page))
                progress.advance(len(page))
                sent_bytes += len(page)
        includes_snapshot = plan.snapshot_bytes != 0  # without one, the import stays open for more batches
        if includes_snapshot and not is_complete:
            raise BadRequest(f"partition {section.partition} of {section.name} lacks pages; use another backup")
        progress.advance(section.size_bytes - sent_bytes)  # count what did not have to be sent


async def advance(cluster: Cluster, step: Literal["loaded", "resumed", "unmarked"], names: Iterable[str]) -> None:
    """Run `AdvanceRestore` for any number of names.

    "loaded" ends their loading, and "resumed" resumes their expiry. "unmarked" deletes marker topics, which exist
    only to show that a restore is in progress.
    """
    names = list(names)
    names_per_request = RANGES_MAX  # the protocol has one limit for lists of ranges and of names
    for start in range(0, len(names), names_per_request):
        await cluster.run(AdvanceRestore(step, names[start : start + names_per_request]))


async def for_each_section(sections: Sequence[Section], work: Callable[[Section], Awaitable[None]]) -> None:
    small = (section for section in sections if section.size_bytes <= SMALL_PARTITION_BYTES)
    large = (section for section in sections if section.size_bytes > SMALL_PARTITION_BYTES)
    await for_each(small, work, SMALL_PARTITIONS_IN_FLIGHT)
    await for_each(large, work, PARTITIONS_IN_FLIGHT)


async def _batched(strings: AsyncIterator[StringEntry]) -> AsyncIterator[StringsEntry]:
    batch: list[StringEntry] = []
    batch_bytes = 0
    async for string in strings:
        size_bytes = len(string.name) + len(string.value) + STRING_OVERHEAD_BYTES
        if batch and batch_bytes + size_bytes > STRINGS_BATCH_BYTES:
            yield StringsEntry(batch)
            batch = []
            batch_bytes = 0
        batch.append(string)
        batch_bytes += size_bytes
    if batch:
        yield StringsEntry(batch)
