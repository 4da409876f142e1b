"""Committed offsets of stream subscriptions: a pure state machine inside a coordinator partition.

As in Kafka, a committed offset (or position) is the offset of the next record to read. It may move backwards.

Log commands, big-endian:

    commit               1 | topic id u64 | time_ms i64 | length u16 | count u32 | name | count x (u32, i64)
    forget topic         2 | topic id u64
    forget subscription  3 | topic id u64 (0 for all topics) | length u16 | name
    seek                 4 | same fields as commit
    fenced commit        5 | seek epoch u64 | commit

The seek epoch is the log index of the subscription's latest seek, or 0 if there was none. A commit with another
epoch is rejected, so a reader that missed a seek cannot undo it.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from struct import Struct
from typing import Any

import cbor2

from cluster.model.commands import CommandUnknown
from cluster.model.features import EXTENDED_OPERATIONS_FEATURE
from node.structures.run_map import HIGHEST_OFFSET
from plait.wire.errors import BadRequest, LimitReached, NameInvalid, StaleGeneration
from plait.wire.names import QUALIFIED_NAME_BYTES_MAX
from replication.machine.interface import NewerVersion, Steps
from replication.machine.snapshot_rows import TableView, TableViews, pack_rows, sorted_in_steps, unpack_rows

POSITIONS_MAX = 500_000
"""Maximum offsets (subscriptions x partitions) per coordinator partition. Commits that add more are rejected."""
COMMIT_POSITIONS_MAX = 100_000
"""Maximum offsets per commit."""
PARTITION_MAX = (1 << 32) - 1
"""Highest partition number that the encoding can hold."""
EVERY_TOPIC = 0
"""Wildcard topic id, which no real topic has."""

SNAPSHOT_FORMAT = 3
"""Newest snapshot format. Up to LEGACY_OFFSETS_MAX offsets use format 2, or format 1 if there was no seek."""
LEGACY_OFFSETS_MAX = 1_000
"""Maximum offsets written in the snapshot formats that older nodes can read."""
ANY_SEEK = -1
"""Value of `seek_epoch` that skips the check for a seek that the committing reader has missed."""

NO_SEEK_BASE = 1 << 62
"""Added to the topic id to form the seek epoch (id of the latest seek) of a subscription that has had no seek.

Readers send it back with each commit, so their commits cannot apply to a recreated topic with the same name.
"""

_COMMIT, _FORGET_TOPIC, _FORGET_SUBSCRIPTION, _SEEK, _FENCED_COMMIT = 1, 2, 3, 4, 5
_HEAD = Struct(">BQ")
_COMMIT_HEAD = Struct(">BQqHI")
_NAMED_HEAD = Struct(">BQH")
_POSITION = Struct(">Iq")


@dataclass(frozen=True, slots=True)
class CommitOffsets:
    """Command that sets a subscription's offsets in one topic."""

    subscription: str
    topic_id: int
    positions: tuple[tuple[int, int], ...]
    """Pairs of (partition, next offset to read)."""
    log_time_ms: int
    seek_epoch: int = ANY_SEEK
    """Log index of the latest seek that the reader has seen. The commit fails if there is a newer one."""
    is_seek: bool = False


@dataclass(frozen=True, slots=True)
class ForgetTopic:
    """Command that removes all offsets of a deleted topic."""

    topic_id: int


@dataclass(frozen=True, slots=True)
class ForgetSubscription:
    """Command that removes a subscription's offsets in one topic or in all topics."""

    subscription: str
    topic_id: int = EVERY_TOPIC


OffsetCommand = CommitOffsets | ForgetTopic | ForgetSubscription


def encode_command(command: OffsetCommand) -> bytes:
    """Encode an offset command for the log. Raises NameInvalid, LimitReached or BadRequest."""
    if isinstance(command, CommitOffsets):
        return _encode_commit(command)
    if isinstance(command, ForgetTopic):
        return _HEAD.pack(_FORGET_TOPIC, command.topic_id)
    name = _encode_name(command.subscription)
    return _NAMED_HEAD.pack(_FORGET_SUBSCRIPTION, command.topic_id, len(name)) + name


def decode_command(command: bytes) -> OffsetCommand:
    """Decode an offset command. Raises CommandUnknown for a kind from a newer version."""
    kind, topic_id = _HEAD.unpack_from(command)
    if kind == _FENCED_COMMIT:
        commit = decode_command(command[_HEAD.size :])
        assert isinstance(commit, CommitOffsets), "a fenced commit must wrap an offset commit"
        return replace(commit, seek_epoch=topic_id)
    if kind in (_COMMIT, _SEEK):
        _, _, log_time_ms, length, count = _COMMIT_HEAD.unpack_from(command)
        begin = _COMMIT_HEAD.size + length
        name = command[_COMMIT_HEAD.size : begin].decode()
        packed = command[begin : begin + count * _POSITION.size]
        positions = tuple(_POSITION.iter_unpack(packed))
        return CommitOffsets(name, topic_id, positions, log_time_ms, is_seek=kind == _SEEK)
    if kind == _FORGET_TOPIC:
        return ForgetTopic(topic_id)
    if kind == _FORGET_SUBSCRIPTION:
        length = _NAMED_HEAD.unpack_from(command)[2]
        return ForgetSubscription(command[_NAMED_HEAD.size : _NAMED_HEAD.size + length].decode(), topic_id)
    raise CommandUnknown(f"an offset command of kind {kind}")


def _encode_commit(command: CommitOffsets) -> bytes:
    positions = command.positions
    if len(positions) > COMMIT_POSITIONS_MAX:
        raise LimitReached(
            f"a commit of {len(positions)} positions is over the limit of {COMMIT_POSITIONS_MAX}; "
            "nothing was committed: commit fewer at once",
            limit=COMMIT_POSITIONS_MAX,
        )
    for partition, offset in positions:
        if not (0 <= partition <= PARTITION_MAX and 0 <= offset <= HIGHEST_OFFSET):
            raise BadRequest(f"partition {partition}, offset {offset} is out of range; nothing was committed")
    name = _encode_name(command.subscription)
    kind = _SEEK if command.is_seek else _COMMIT
    head = _COMMIT_HEAD.pack(kind, command.topic_id, command.log_time_ms, len(name), len(positions))
    since = _HEAD.pack(_FENCED_COMMIT, command.seek_epoch) if command.seek_epoch != ANY_SEEK else b""
    return b"".join((since, head, name, *(_POSITION.pack(*position) for position in positions)))


def _encode_name(subscription: str) -> bytes:
    try:
        name = subscription.encode()
    except UnicodeEncodeError:
        raise NameInvalid("the subscription name is not valid Unicode; use another name") from None
    if not 0 < len(name) <= QUALIFIED_NAME_BYTES_MAX:
        raise NameInvalid(
            f"a subscription name must have 1 to {QUALIFIED_NAME_BYTES_MAX} bytes, got {len(name)}; "
            "use another name"
        )
    return name


class OffsetStore:
    """One coordinator partition's offsets, as {subscription: {topic id: {partition: (offset, log time)}}}."""

    def __init__(self) -> None:
        self._topics: dict[str, dict[int, dict[int, tuple[int, int]]]] = {}  # empty dicts are removed
        self._count = 0
        self._seek_epochs: dict[str, dict[int, int]] = {}  # by subscription and topic id
        self.last_log_time_ms = 0
        """The latest commit timestamp. Never decreases."""
        self._snapshot_views: TableViews[str] = TableViews()

    def __len__(self) -> int:
        return self._count

    # Commands

    def apply_command(self, index: int, command: bytes) -> None:
        """Apply a command. Raises LimitReached, StaleGeneration or CommandUnknown without changing the state."""
        decoded = decode_command(command)
        if isinstance(decoded, CommitOffsets):
            self._commit(decoded)
            if decoded.is_seek:
                self._seek_epochs.setdefault(decoded.subscription, {})[decoded.topic_id] = index
        elif isinstance(decoded, ForgetTopic):
            for subscription in self.subscriptions(decoded.topic_id):
                self._forget(subscription, decoded.topic_id)
        elif decoded.topic_id == EVERY_TOPIC:
            for topic_id in list(self._topics.get(decoded.subscription, ())):
                self._forget(decoded.subscription, topic_id)
        else:
            self._forget(decoded.subscription, decoded.topic_id)

    def check_capacity(self, command: CommitOffsets) -> None:
        """Raise LimitReached if the commit would exceed POSITIONS_MAX."""
        stored = self._topics.get(command.subscription, {}).get(command.topic_id, {})
        new = len({partition for partition, _ in command.positions if partition not in stored})
        if self._count + new > POSITIONS_MAX:
            raise LimitReached(
                f"the coordinator stores {self._count} positions and the limit is {POSITIONS_MAX}; "
                "nothing was committed: delete subscriptions that are no longer used",
                limit=POSITIONS_MAX,
            )

    def _commit(self, command: CommitOffsets) -> None:
        if command.seek_epoch not in (ANY_SEEK, self.seek_epoch(command.subscription, command.topic_id)):
            raise StaleGeneration(
                f"subscription {command.subscription} was moved by a seek; nothing was committed: resume "
                "from its new position",
                sought=True,
            )
        self.check_capacity(command)
        self.store(command)

    def store(self, command: CommitOffsets) -> None:
        """Store a commit's offsets. The caller has already checked the capacity and the seek epoch."""
        self.last_log_time_ms = max(self.last_log_time_ms, command.log_time_ms)
        if command.positions:
            self._snapshot_views.before_change(command.subscription)
            target = self._topics.setdefault(command.subscription, {}).setdefault(command.topic_id, {})
            self._count -= len(target)
            for partition, offset in command.positions:
                target[partition] = (offset, self.last_log_time_ms)
            self._count += len(target)

    def _forget(self, subscription: str, topic_id: int) -> None:
        self._snapshot_views.before_change(subscription)
        seek_epochs = self._seek_epochs.get(subscription, {})
        if seek_epochs.pop(topic_id, None) is not None and not seek_epochs:
            del self._seek_epochs[subscription]
        topics = self._topics.get(subscription)
        removed = topics.pop(topic_id, None) if topics is not None else None
        if removed is not None:
            self._count -= len(removed)
            if not topics:
                del self._topics[subscription]

    # Queries

    def positions(self, subscription: str, topic_id: int) -> list[tuple[int, int]]:
        """Return a subscription's (partition, offset) pairs in order, omitting partitions without a commit."""
        stored = self._topics.get(subscription, {}).get(topic_id, {})
        return [(partition, stored[partition][0]) for partition in sorted(stored)]

    def seek_epoch(self, subscription: str, topic_id: int) -> int:
        """Return the log index of the subscription's latest seek in a topic, or 0 if there was none."""
        return self._seek_epochs.get(subscription, {}).get(topic_id, 0)

    def of_topic(self, topic_id: int) -> dict[str, dict[int, int]]:
        """Return a topic's committed offsets as {subscription: {partition: offset}}, with sorted keys."""
        return {name: dict(self.positions(name, topic_id)) for name in self.subscriptions(topic_id)}

    def topics(self) -> list[int]:
        """Return the sorted ids of all topics that have committed offsets."""
        return sorted({topic_id for topics in self._topics.values() for topic_id in topics})

    def subscriptions(self, topic_id: int) -> list[str]:
        """Return the sorted names of the subscriptions that have committed offsets in a topic."""
        return sorted(name for name, topics in self._topics.items() if topic_id in topics)

    # Snapshots

    @property
    def fits_format_1(self) -> bool:
        """Whether the state fits snapshot format 1, which every version can read."""
        return not self._seek_epochs and self._count <= LEGACY_OFFSETS_MAX

    def snapshot(self) -> Steps[bytes]:
        """Serialize the state as of this call deterministically, yielding to the event loop between chunks."""
        seek_epochs = [
            [name, [list(each) for each in sorted(by_topic.items())]]
            for name, by_topic in sorted(self._seek_epochs.items())
        ]
        view = self._snapshot_views.begin(partial(_row, self._topics))
        return _snapshot(
            self.last_log_time_ms, list(self._topics), view, seek_epochs, self._count <= LEGACY_OFFSETS_MAX
        )

    def restore(self, other: OffsetStore) -> None:
        """Take over the state of `other`, which must not be used afterwards."""
        vars(self).update(vars(other))

    @classmethod
    def from_snapshot(cls, state: bytes) -> Steps[OffsetStore]:
        """Decode a snapshot, yielding between rows to avoid blocking. Raises NewerVersion if it is too new."""
        format_version, *rest = cbor2.loads(state)
        if format_version > SNAPSHOT_FORMAT:
            raise NewerVersion(
                f"the offsets snapshot has format {format_version}; this version reads up to {SNAPSHOT_FORMAT}"
            )
        found = cls()
        found.last_log_time_ms, subscriptions, *seek_epochs = rest
        found._seek_epochs = (
            {name: dict(map(tuple, by_topic)) for name, by_topic in seek_epochs[0]} if seek_epochs else {}
        )
        for name, topics in unpack_rows(subscriptions):
            found._topics[name] = {topic_id: _positions(flat) for topic_id, flat in topics}
            found._count += sum(map(len, found._topics[name].values()))
            yield
        return found


def resolve_seek_epoch(client_epoch: int, topic_id: int, features: int) -> int:
    """Convert a client's seek epoch to that seek's log index: 0 if none, ANY_SEEK if seeks are unsupported.

    Raises StaleGeneration if the topic has been deleted and recreated since the client got the epoch.
    """
    if features < EXTENDED_OPERATIONS_FEATURE:
        return ANY_SEEK
    if client_epoch < NO_SEEK_BASE:
        return client_epoch
    if client_epoch != NO_SEEK_BASE + topic_id:
        raise StaleGeneration(
            "the topic was deleted and recreated; nothing was committed: resume from the subscription's position",
            sought=True,
        )
    return 0


def _row(topics: dict[str, dict[int, dict[int, tuple[int, int]]]], name: str) -> list[Any]:
    """Build a subscription's snapshot row: [name, [[topic id, [partition, offset, log time, ...]], ...]]."""
    return [
        name,
        [
            [topic_id, [item for partition in sorted(stored) for item in (partition, *stored[partition])]]
            for topic_id, stored in sorted(topics.get(name, {}).items())
        ],
    ]


def _positions(flat: list[int]) -> dict[int, tuple[int, int]]:
    return {
        partition: (offset, log_time_ms)
        for partition, offset, log_time_ms in zip(flat[::3], flat[1::3], flat[2::3], strict=True)
    }


def _snapshot(
    log_time_ms: int, names: list[str], view: TableView[str], seek_epochs: list[Any], legacy_format: bool
) -> Steps[bytes]:
    rows = view.rows((yield from sorted_in_steps(names)))
    if legacy_format:
        return cbor2.dumps(
            [2, log_time_ms, list(rows), seek_epochs] if seek_epochs else [1, log_time_ms, list(rows)]
        )
    return cbor2.dumps([SNAPSHOT_FORMAT, log_time_ms, (yield from pack_rows(rows)), seek_epochs])
