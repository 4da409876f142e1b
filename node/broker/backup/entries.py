"""Restores a backup's entries, and lists those that the cluster already has.

The catalogue stores each name as a key. "Strings" are Redis strings. Committed offsets are spread over several
coordinators.
"""

from __future__ import annotations

import trio

from cluster.catalogue.backup import encoded_entries, restore_commands
from cluster.model.commands import RestoreTopic
from cluster.model.features import FEATURES
from cluster.model.names import check_subscription_name
from cluster.model.redis_key_commands import ChangeKeys
from node.broker.redis.keys import KeyService
from node.broker.redis.strings import StringService
from node.broker.service import BrokerContext, BrokerService, spawned
from node.coordinator.kafka.group_offsets import GroupOffset
from node.coordinator.registry import coordinator_of
from node.metadata.service import Metadata
from node.redis_strings.operations import set_operation
from node.rpc.consumer_groups import CommitOffsetsRpc
from node.rpc.kafka.consumer_groups import CommitGroupOffsetsRpc
from plait.wire.backup.entries import (
    DeadlineEntry,
    OffsetsEntry,
    QueueEntry,
    StringEntry,
    StringsEntry,
    TopicEntry,
    decode_entry,
    encode_entry,
)
from plait.wire.backup.operations import PutTopic
from plait.wire.errors import AlreadyExists, BadRequest, LimitReached, Unavailable

DEFINITIONS_BYTES_MAX = 76 << 20
"""Maximum size of the encoded definitions, which the client receives in one frame."""
ENTRIES_PER_STEP = 200
"""Entries that are encoded before the event loop may run other work."""
OFFSETS_PER_COMMIT = 250
"""Keeps a commit below COMMIT_METADATA_BYTES_MAX."""


class BackupEntries(BrokerService):
    """`Broker.backup`. Entries use keys as names, and are returned as a CBOR sequence."""

    def __init__(self, context: BrokerContext, keys: KeyService, strings: StringService) -> None:
        super().__init__(context)
        self._keys = keys
        self._strings = strings

    @spawned("backup-definitions")
    async def existing(self) -> bytes:
        """List all definitions as of one moment (linearizable), and some strings if there are any.

        Rejects with LimitReached or Unavailable.
        """
        check_majority(self._metadata)
        await self._metadata.read_barrier()
        encoded = bytearray()
        for count, entry in enumerate(encoded_entries(self._catalogue), start=1):
            encoded += entry
            _check_size(encoded)
            if count % ENTRIES_PER_STEP == 0:
                await trio.lowlevel.checkpoint()
        await self._keys.refresh()
        for name, value in (await self._strings.first_page()).items():
            encoded += encode_entry(StringEntry(self._strings.key_of(name), value.data, value.deadline_ms))
        return bytes(encoded)

    @spawned("restore-entry")
    async def restore(self, payload: bytes) -> None:
        """Restore one entry. Safe to repeat."""
        # Require this version's highest feature level for every entry, so that a restore fails at its first entry
        # and not halfway.
        await self._metadata.require_level(FEATURES)
        entry = decode_entry(payload)
        match entry:
            case OffsetsEntry():
                await self._restore_offsets(entry)
            case StringEntry():
                await self._restore_strings([entry])
            case StringsEntry(entries):
                await self._restore_strings(entries)
            case DeadlineEntry(name, deadline_ms):  # the TTL of a topic that is a Redis key
                await self._metadata.read_barrier()
                topic = self._catalogue.topic(name)
                if topic is not None:  # an earlier attempt may have expired it
                    expire = ChangeKeys(
                        "expire", [name], deadline="at", deadline_ms=deadline_ms, topic_id=topic.topic_id
                    )
                    await self._keys.change(expire).wait()
            case _:  # any other definition, such as a queue or a user
                nodes_to_avoid = self._metadata.unreachable_nodes()
                for command in restore_commands(entry, self._catalogue, self._clock.wall_ms(), nodes_to_avoid):
                    await self._metadata.submit(command)

    async def find_strings(self, names: list[str]) -> list[str]:
        """Return those of the queue and topic names that Redis strings already use."""
        return [name for name in names if await self._strings.would_be_replaced(name)]

    async def restore_topic(self, request: PutTopic) -> None:
        entry = decode_entry(request.entry)
        if not isinstance(entry, TopicEntry):
            raise BadRequest("the entry is not that of a queue or topic; nothing was done")
        if request.scope == "single" and await self._strings.would_be_replaced(entry.name):
            raise AlreadyExists(
                f"{entry.name!r} is now a Redis string, which a restore never overwrites; restore it with --as"
            )
        kind = "queue" if isinstance(entry, QueueEntry) else "topic"
        nodes_to_avoid = self._metadata.unreachable_nodes()
        owner = entry.owner or ""
        command = RestoreTopic(
            kind,
            entry.name,
            entry.settings,
            self._clock.wall_ms(),
            nodes_to_avoid,
            owner,
            source=request.source,
            deadline_ms=request.deadline_ms,
            scope=request.scope,
        )
        await self._metadata.submit(command)

    async def _restore_strings(self, entries: list[StringEntry]) -> None:
        await self._keys.refresh()
        strings = self._strings
        operations = [
            set_operation(strings.name_of(entry.name), entry.value, entry.deadline_ms)
            for entry in entries
            if self._keys.peek(entry.name) is None  # a stream may have replaced it during the backup
        ]
        for operation in operations:
            strings.check(operation)
        await strings.store(operations)

    async def _restore_offsets(self, entry: OffsetsEntry) -> None:
        topic = await self._resolver.find_or_refresh(entry.topic, "topic")
        coordinator = coordinator_of(self._catalogue, check_subscription_name(entry.group))
        # The leader epochs are dropped, because a restored partition counts its epochs from 1 again.
        rows = [
            GroupOffset(topic.topic_id, partition, offset, metadata=metadata)
            for partition, offset, _source_epoch, metadata in entry.offsets
            if partition < len(topic.groups)
        ]
        if entry.native:  # a native commit erases Kafka's metadata, so it goes first
            positions = [(row.partition, row.offset) for row in rows]
            await self._rpc.call(coordinator, CommitOffsetsRpc(entry.group, topic.topic_id, positions)).wait()
        if not entry.kafka:
            return
        # A negative offset encodes a native reader's start time that has not been looked up yet. The native commit
        # has stored it, and a Kafka commit of it would delete it.
        rows = [row for row in rows if row.offset >= 0]
        for start in range(0, len(rows), OFFSETS_PER_COMMIT):
            batch = rows[start : start + OFFSETS_PER_COMMIT]
            commit = CommitGroupOffsetsRpc(entry.group, member="", generation=-1, instance_id=None, offsets=batch)
            await self._rpc.call(coordinator, commit).wait()


def _check_size(encoded: bytearray) -> None:
    if len(encoded) > DEFINITIONS_BYTES_MAX:
        raise LimitReached(
            f"the definitions take more than {DEFINITIONS_BYTES_MAX:,} bytes, which is a backup's limit; "
            "delete unused queues or topics",
            reason="backup_definitions",
        )


def check_majority(metadata: Metadata) -> None:
    if metadata.lacks_quorum():
        down = metadata.unreachable_nodes()
        nodes = (node for node in metadata.catalogue.nodes() if node.node_id in down)
        labels = ", ".join(f"node {node.node_id} ({node.native or node.name})" for node in nodes)
        raise Unavailable(
            f"cannot read the definitions because the cluster has no majority [down: {labels}]; no backup "
            "was written: bring the nodes back, because --skip-unavailable cannot skip definitions"
        )
