"""Committed offsets of stream subscriptions: a pure state machine inside a coordinator partition.

As in Kafka, a committed offset (or position) is the offset of the next record to read. It may move backwards.

Log commands, big-endian:

    commit               1 | topic id u64 | time_ms i64 | length u16 | count u32 | name | count x (u32, i64)
    forget topic         2 | topic id u64
    forget subscription  3 | topic id u64 (0 for all topics) | length u16 | name
    seek                 4 | same fields as commit
    fenced commit        5 | seek epoch u64 | commit
    resolve start        6 | topic id u64 | length u16 | name | partition u32 | pending start i64 | offset i64

A Kafka client's commit ends with a CBOR array that has [leader epoch, metadata] for each offset. In such a
commit, a negative offset deletes the stored one.

In any other commit, a negative offset is a *pending start* (see plait/wire/native/pending.py). It
encodes where a new subscription should begin, such as at a time, in a partition that had no leader to look up the
offset. A pending start never replaces a stored value, and only native readers see it. The coordinator resolves it
to an offset when the partition returns.

A *subscription* is the name under which a reader or a consumer group commits. The seek epoch is the log index of
the subscription's latest seek, or 0 if there was none. A commit with another epoch is rejected, so a reader that
missed a seek cannot undo it.

Rule: offsets are removed only on a command, or by expiry. They expire only if Kafka clients alone have committed
them, and their group has had neither members nor commits for RETENTION_MS.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from struct import Struct
from typing import Any

import cbor2
import msgspec
from msgspec import field
from msgspec.structs import replace

from cluster.consumer_groups.limits import LIMITS
from cluster.model.command_table import CommandUnknown
from node.structures.run_map import HIGHEST_OFFSET
from plait.wire.errors import BadRequest, LimitReached, NameInvalid, StaleGeneration
from plait.wire.names import QUALIFIED_NAME_BYTES_MAX
from replication.machine.interface import NewerVersion, Steps
from replication.machine.snapshot_rows import TableView, TableViews, pack_rows, sorted_in_steps, unpack_rows

COMMIT_POSITIONS_MAX = 100_000
"""Maximum offsets per commit."""
METADATA_BYTES_MAX = 4_096
"""Maximum metadata per offset."""
COMMIT_METADATA_BYTES_MAX = 1 << 20
"""Maximum metadata per commit."""
RETENTION_MS = 7 * 24 * 3_600_000
"""How long a group that only Kafka clients have committed to keeps its offsets without members or commits."""
EXPIRY_INTERVAL_MS = 600_000
"""Minimum time between searches for expired offsets."""
PARTITION_MAX = (1 << 32) - 1
"""Highest partition number that the encoding can hold."""
EVERY_TOPIC = 0
"""Wildcard topic id, which no real topic has."""

SNAPSHOT_FORMAT = 4
"""Newest snapshot format, used once a Kafka client has committed. Otherwise it is 3. Formats 1 and 2 are read."""
ANY_SEEK = -1
"""Value of `seek_epoch` that skips the check for a seek that the committing reader has missed."""

NO_SEEK_BASE = 1 << 62
"""If there was no seek, the store's seek epoch is 0, but clients are given NO_SEEK_BASE + topic id instead.

Readers send that back with each commit, so their commits cannot apply to a recreated topic with the same name.
"""

COMMIT, FORGET_TOPIC, FORGET_SUBSCRIPTION, SEEK, FENCED_COMMIT, RESOLVE = range(1, 7)
"""The first bytes of the commands."""
_HEAD = Struct(">BQ")
_COMMIT_HEAD = Struct(">BQqHI")
_NAMED_HEAD = Struct(">BQH")
_POSITION = Struct(">Iq")
_RESOLUTION = Struct(">Iqq")

OnChange = Callable[[str, int, Iterable[int]], None]
"""Takes a subscription, a topic id and partitions."""
Annotation = tuple[int, str]
"""The (leader epoch, metadata) that a Kafka client stores with an offset."""
NO_ANNOTATION: Annotation = (-1, "")


class CommitOffsets(msgspec.Struct, frozen=True):
    """Command that sets a subscription's offsets in one topic."""

    subscription: str
    topic_id: int
    positions: tuple[tuple[int, int], ...]
    """Pairs of (partition, next offset to read)."""
    log_time_ms: int
    seek_epoch: int = ANY_SEEK
    """Log index of the latest seek that the reader has seen. The commit fails if there is a newer one."""
    is_seek: bool = False
    annotations: tuple[Annotation, ...] = ()
    """One for each position if a Kafka client commits, otherwise empty."""


class ForgetTopic(msgspec.Struct, frozen=True):
    """Command that removes all offsets of a deleted topic."""

    topic_id: int


class ForgetSubscription(msgspec.Struct, frozen=True):
    """Command that removes a subscription's offsets in one topic or in all topics."""

    subscription: str
    topic_id: int = EVERY_TOPIC


class ResolveStart(msgspec.Struct, frozen=True):
    """Command that replaces a pending start with its offset, unless a commit or seek has replaced it first."""

    subscription: str
    topic_id: int
    partition: int
    pending: int
    offset: int


OffsetCommand = CommitOffsets | ForgetTopic | ForgetSubscription | ResolveStart


def encode_command(command: OffsetCommand) -> bytes:
    """Encode an offset command for the log. Raises NameInvalid, LimitReached or BadRequest."""
    if isinstance(command, CommitOffsets):
        return _encode_commit(command)
    if isinstance(command, ForgetTopic):
        return _HEAD.pack(FORGET_TOPIC, command.topic_id)
    name = _encode_name(command.subscription)
    if isinstance(command, ResolveStart):
        resolution = _RESOLUTION.pack(command.partition, command.pending, command.offset)
        return _NAMED_HEAD.pack(RESOLVE, command.topic_id, len(name)) + name + resolution
    return _NAMED_HEAD.pack(FORGET_SUBSCRIPTION, command.topic_id, len(name)) + name


def decode_command(command: bytes) -> OffsetCommand:
    """Decode an offset command. Raises CommandUnknown for a kind from a newer version."""
    kind, topic_id = _HEAD.unpack_from(command)
    if kind == FENCED_COMMIT:
        commit = decode_command(command[_HEAD.size :])
        assert isinstance(commit, CommitOffsets), "a fenced commit must wrap an offset commit"
        _, seek_epoch = _HEAD.unpack_from(command)  # in the place of the topic id
        return replace(commit, seek_epoch=seek_epoch)
    if kind in (COMMIT, SEEK):
        _, _, log_time_ms, length, count = _COMMIT_HEAD.unpack_from(command)
        begin = _COMMIT_HEAD.size + length
        name = command[_COMMIT_HEAD.size : begin].decode()
        packed = command[begin : begin + count * _POSITION.size]
        positions = tuple(_POSITION.iter_unpack(packed))
        rest = command[begin + len(packed) :]
        annotations = tuple(map(tuple, cbor2.loads(rest))) if rest else ()
        return CommitOffsets(name, topic_id, positions, log_time_ms, ANY_SEEK, kind == SEEK, annotations)
    if kind == FORGET_TOPIC:
        return ForgetTopic(topic_id)
    if kind in (FORGET_SUBSCRIPTION, RESOLVE):
        _, _, length = _NAMED_HEAD.unpack_from(command)
        end = _NAMED_HEAD.size + length
        name = command[_NAMED_HEAD.size : end].decode()
        if kind == RESOLVE:
            return ResolveStart(name, topic_id, *_RESOLUTION.unpack_from(command, end))
        return ForgetSubscription(name, topic_id)
    raise CommandUnknown(f"an offset command of kind {kind}")


def _encode_commit(command: CommitOffsets) -> bytes:
    positions = command.positions
    if len(positions) > COMMIT_POSITIONS_MAX:
        raise LimitReached(
            f"a commit of {len(positions)} positions is over the limit of {COMMIT_POSITIONS_MAX}; "
            "nothing was committed: commit fewer at once",
            limit=COMMIT_POSITIONS_MAX,
            reason="offsets",
        )
    lowest = 0 if command.is_seek else -HIGHEST_OFFSET - 1  # a deletion or pending start is negative
    for partition, offset in positions:
        if not (0 <= partition <= PARTITION_MAX and lowest <= offset <= HIGHEST_OFFSET):
            raise BadRequest(f"partition {partition}, offset {offset} is out of range; nothing was committed")
    name = _encode_name(command.subscription)
    kind = SEEK if command.is_seek else COMMIT
    head = _COMMIT_HEAD.pack(kind, command.topic_id, command.log_time_ms, len(name), len(positions))
    fence = _HEAD.pack(FENCED_COMMIT, command.seek_epoch) if command.seek_epoch != ANY_SEEK else b""
    packed = (_POSITION.pack(*position) for position in positions)
    return b"".join((fence, head, name, *packed, _encode_annotations(command)))


def _encode_annotations(command: CommitOffsets) -> bytes:
    if not command.annotations:
        return b""
    assert len(command.annotations) == len(command.positions), "each position needs an annotation"
    sizes = [_size_bytes(annotation) for annotation in command.annotations]
    if max(sizes) > METADATA_BYTES_MAX or sum(sizes) > COMMIT_METADATA_BYTES_MAX:
        raise LimitReached(
            f"the commit has {sum(sizes):,} bytes of metadata, and the limits are {METADATA_BYTES_MAX:,} per "
            f"offset and {COMMIT_METADATA_BYTES_MAX:,} per commit; nothing was committed: send less metadata",
            limit=METADATA_BYTES_MAX,
            reason="offset_metadata",
        )
    return cbor2.dumps(command.annotations)


def _size_bytes(annotation: Annotation) -> int:
    _, metadata = annotation
    return len(metadata.encode())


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


class _KafkaState(msgspec.Struct):
    """The additional state of a subscription that a Kafka client has committed to."""

    expires: bool
    """False if a native client has also committed, because native offsets never expire."""
    idle_since_ms: int = 0
    """When the group was first found without members after its last commit, or 0."""
    annotations: dict[tuple[int, int], Annotation] = field(default_factory=dict)
    """By (topic id, partition)."""


class OffsetStore:
    """One coordinator partition's offsets, as {subscription: {topic id: {partition: (offset, log time)}}}."""

    limits = LIMITS
    """The limits of the feature level at which the command that is being applied was written."""
    # These two are class attributes until they are set, so that `restore` keeps them.
    on_committed: OnChange | None = None
    on_removed: OnChange | None = None
    """Is also called with EVERY_TOPIC and partition 0 when a subscription has lost its last offset."""

    def __init__(self) -> None:
        self._topics: dict[str, dict[int, dict[int, tuple[int, int]]]] = {}  # empty dicts are removed
        self._count = 0
        self._seek_epochs: dict[str, dict[int, int]] = {}  # by subscription and topic id
        self._kafka: dict[str, _KafkaState] = {}  # by subscription
        self._pending: dict[tuple[int, int], dict[str, None]] = {}
        """The subscriptions that have a pending start, by (topic id, partition)."""
        self._metadata_bytes = 0
        self._last_expiry_ms = 0
        self.last_log_time_ms = 0
        """The latest commit timestamp. Only `cap_times` lowers it."""
        self._snapshot_views: TableViews[str] = TableViews()
        """Lets the snapshots in progress save a subscription's row before it changes."""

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
        elif isinstance(decoded, ResolveStart):
            self._resolve(decoded)
        elif isinstance(decoded, ForgetTopic):
            for subscription in self.subscriptions(decoded.topic_id):
                self._forget(subscription, decoded.topic_id)
        elif decoded.topic_id == EVERY_TOPIC:  # this branch and the next handle ForgetSubscription
            for topic_id in list(self._topics.get(decoded.subscription, ())):
                self._forget(decoded.subscription, topic_id)
        else:
            self._forget(decoded.subscription, decoded.topic_id)

    def check_capacity(self, *commands: CommitOffsets) -> None:
        """Raise LimitReached if the commits would store too many offsets or too much metadata."""
        offsets_max = self.limits.offsets
        bytes_max = self.limits.offset_metadata_bytes
        new = 0
        new_bytes = 0
        for command in commands:
            name = command.subscription
            topic_id = command.topic_id
            stored = self._topics.get(name, {}).get(topic_id, {})
            # These partitions will have a value: all, except those whose offset a Kafka client deletes.
            kept = {number for number, offset in command.positions if offset >= 0 or not command.annotations}
            new += len(kept.difference(stored))
            # A native commit has no annotations, so this loop skips it.
            for (number, _), annotation in zip(command.positions, command.annotations, strict=False):
                _, metadata = annotation
                if metadata:
                    replaced = self.annotation(name, topic_id, number)
                    new_bytes += max(0, _size_bytes(annotation) - _size_bytes(replaced))
        if new_bytes and self._metadata_bytes + new_bytes > bytes_max:
            raise LimitReached(
                f"the coordinator stores {self._metadata_bytes:,} bytes of offset metadata and the limit is "
                f"{bytes_max:,}; nothing was committed: delete groups that are no longer used",
                limit=bytes_max,
                reason="offset_metadata",
            )
        if self._count + new > offsets_max:
            raise LimitReached(
                f"the coordinator stores {self._count} positions and the limit is {offsets_max}; "
                "nothing was committed: delete subscriptions that are no longer used",
                limit=offsets_max,
                reason="offsets",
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
            if command.annotations or command.subscription in self._kafka:
                self._annotate(command)
            target = self._topics.setdefault(command.subscription, {}).setdefault(command.topic_id, {})
            self._count -= len(target)  # the new size is added after the loop
            for partition, offset in command.positions:
                if offset >= 0:
                    target[partition] = (offset, self.last_log_time_ms)
                elif command.annotations:  # a Kafka client deletes the offset
                    if target.pop(partition, None) and self.on_removed is not None:
                        self.on_removed(command.subscription, command.topic_id, [partition])
                elif partition not in target:  # a pending start
                    target[partition] = (offset, self.last_log_time_ms)
                    self._pending.setdefault((command.topic_id, partition), {})[command.subscription] = None
            self._count += len(target)
            if self.on_committed is not None:
                committed = (partition for partition, offset in command.positions if offset >= 0)
                self.on_committed(command.subscription, command.topic_id, committed)
            self._drop_pending(command.subscription, command.topic_id, (number for number, _ in command.positions))
            if not target:
                self._forget(command.subscription, command.topic_id)

    def _resolve(self, command: ResolveStart) -> None:
        if self._offset(command.subscription, command.topic_id, command.partition) == command.pending:
            self._snapshot_views.before_change(command.subscription)
            stored = self._topics[command.subscription][command.topic_id]
            _, committed_ms = stored[command.partition]
            stored[command.partition] = (command.offset, committed_ms)
            self._drop_pending(command.subscription, command.topic_id, [command.partition])
            if self.on_committed is not None:
                self.on_committed(command.subscription, command.topic_id, [command.partition])

    def _drop_pending(self, subscription: str, topic_id: int, partitions: Iterable[int]) -> None:
        """Update `_pending` for those of `partitions` in which the subscription no longer has a pending start."""
        if not self._pending:
            return
        for partition in partitions:
            names = self._pending.get((topic_id, partition))
            # `_offset` is negative only for a pending start. A removed offset gives 0.
            if names is not None and self._offset(subscription, topic_id, partition) >= 0:
                names.pop(subscription, None)
                if not names:
                    del self._pending[topic_id, partition]

    def _annotate(self, command: CommitOffsets) -> None:
        """Update the leader epochs, metadata and expiry of a subscription that Kafka clients use."""
        name = command.subscription
        # If the name already has offsets at its first Kafka commit, they are a native client's.
        kafka = self._kafka.setdefault(name, _KafkaState(expires=name not in self._topics))
        kafka.idle_since_ms = 0
        if not command.annotations and not command.is_seek:  # a native client's commit
            kafka.expires = False
        annotations = command.annotations or (NO_ANNOTATION,) * len(command.positions)
        for (partition, offset), annotation in zip(command.positions, annotations, strict=True):
            key = (command.topic_id, partition)
            self._metadata_bytes -= _size_bytes(kafka.annotations.pop(key, NO_ANNOTATION))
            if offset >= 0 and annotation != NO_ANNOTATION:
                kafka.annotations[key] = annotation
                self._metadata_bytes += _size_bytes(annotation)

    def restart_expiry(self, subscription: str) -> None:
        """Restart a group's idle time, because it has just had members.

        `expire` runs only when some group commits, so it may never have seen those members.
        """
        if subscription in self._kafka:
            self._snapshot_views.before_change(subscription)
            self._kafka[subscription].idle_since_ms = 0

    def expire(self, log_time_ms: int, in_use: Callable[[str], bool]) -> None:
        """Remove the offsets of Kafka groups that have been unused for RETENTION_MS.

        Called for each Kafka commit, so the space is freed when it is needed and no timer is required.
        """
        if log_time_ms < self._last_expiry_ms + EXPIRY_INTERVAL_MS:
            return
        self._last_expiry_ms = log_time_ms
        for name, kafka in list(self._kafka.items()):
            since_ms = 0  # stays 0 for a group that is in use or never expires
            if kafka.expires and not in_use(name):
                since_ms = kafka.idle_since_ms or log_time_ms
            if since_ms != kafka.idle_since_ms:
                self._snapshot_views.before_change(name)
                kafka.idle_since_ms = since_ms
            if since_ms and log_time_ms - since_ms >= RETENTION_MS:
                for topic_id in self.topic_ids(name):
                    self._forget(name, topic_id)

    def cap_times(self, time_ms: int) -> None:
        """Lower the times that decide on expiry to at most `time_ms`, when the coordinator's time is set back."""
        self.last_log_time_ms = min(self.last_log_time_ms, time_ms)
        self._last_expiry_ms = min(self._last_expiry_ms, time_ms)
        for name, kafka in self._kafka.items():
            if kafka.idle_since_ms > time_ms:
                self._snapshot_views.before_change(name)
                kafka.idle_since_ms = time_ms

    def _forget(self, subscription: str, topic_id: int) -> None:
        self._snapshot_views.before_change(subscription)
        seek_epochs = self._seek_epochs.get(subscription, {})
        if seek_epochs.pop(topic_id, None) is not None and not seek_epochs:
            del self._seek_epochs[subscription]
        topics = self._topics.get(subscription)
        removed = topics.pop(topic_id, None) if topics is not None else None
        if removed is not None:
            self._count -= len(removed)
            self._drop_pending(subscription, topic_id, removed)
            kafka = self._kafka.get(subscription)
            if kafka is not None:
                for partition in removed:
                    self._metadata_bytes -= _size_bytes(
                        kafka.annotations.pop((topic_id, partition), NO_ANNOTATION)
                    )
            if not topics:
                del self._topics[subscription]
                self._kafka.pop(subscription, None)
            if self.on_removed is not None:
                self.on_removed(subscription, topic_id, removed)
                if not topics:
                    self.on_removed(subscription, EVERY_TOPIC, [0])

    # Queries

    def positions(self, subscription: str, topic_id: int, *, pending: bool = False) -> list[tuple[int, int]]:
        """Return a subscription's (partition, offset) pairs in order. With `pending`, include pending starts."""
        stored = self._topics.get(subscription, {}).get(topic_id, {})
        return [(number, offset) for number, (offset, _) in sorted(stored.items()) if pending or offset >= 0]

    def committed(self, subscription: str, topic_id: int, partition: int) -> tuple[int, int] | None:
        """Return an offset and the log time of its commit, or None if there is none, or only a pending start."""
        stored = self._topics.get(subscription, {}).get(topic_id, {})
        offset, time_ms = stored.get(partition, (-1, 0))
        return (offset, time_ms) if offset >= 0 else None

    def pending_partitions(self) -> list[tuple[int, int]]:
        """Return each (topic id, partition) that has pending starts."""
        return sorted(self._pending)

    def pending_starts(self, topic_id: int, partition: int) -> dict[str, int]:
        """Return a partition's pending starts, by subscription."""
        names = sorted(self._pending.get((topic_id, partition), ()))
        return {name: self._offset(name, topic_id, partition) for name in names}

    def _offset(self, subscription: str, topic_id: int, partition: int) -> int:
        """Return the stored offset or pending start, or 0 if there is none."""
        stored = self._topics.get(subscription, {}).get(topic_id, {})
        offset, _ = stored.get(partition, (0, 0))
        return offset

    def annotation(self, subscription: str, topic_id: int, partition: int) -> Annotation:
        kafka = self._kafka.get(subscription)
        return kafka.annotations.get((topic_id, partition), NO_ANNOTATION) if kafka else NO_ANNOTATION

    def is_kafka_group(self, subscription: str) -> bool:
        """Return whether a Kafka client has committed offsets under this name."""
        return subscription in self._kafka

    def expires(self, subscription: str) -> bool:
        return subscription in self._kafka and self._kafka[subscription].expires

    def has(self, subscription: str) -> bool:
        return subscription in self._topics

    def names(self) -> list[str]:
        """Return the sorted names of all subscriptions that have committed offsets."""
        return sorted(self._topics)

    def topic_ids(self, subscription: str) -> list[int]:
        """Return the sorted ids of the topics in which a subscription has committed offsets."""
        return sorted(self._topics.get(subscription, ()))

    def seek_epoch(self, subscription: str, topic_id: int) -> int:
        """Return the log index of the subscription's latest seek in a topic, or 0 if there was none."""
        return self._seek_epochs.get(subscription, {}).get(topic_id, 0)

    def of_topic(self, topic_id: int) -> dict[str, dict[int, int]]:
        """Return a topic's committed offsets as {subscription: {partition: offset}}, with sorted keys."""
        return {name: dict(self.positions(name, topic_id)) for name in self.subscriptions(topic_id)}

    def topics(self) -> list[int]:
        """Return the sorted ids of all topics that have committed offsets."""
        return sorted({topic_id for topics in self._topics.values() for topic_id in topics})

    def committed_ms(self, subscription: str) -> int:
        """Return the log time of a subscription's latest commit, or 0."""
        topics = self._topics.get(subscription, {}).values()
        return max((time_ms for stored in topics for _, time_ms in stored.values()), default=0)

    def subscriptions(self, topic_id: int) -> list[str]:
        """Return the sorted names of the subscriptions that have committed offsets in a topic."""
        return sorted(name for name, topics in self._topics.items() if topic_id in topics)

    # Snapshots

    def snapshot(self) -> Steps[bytes]:
        """Serialize the state as of this call deterministically, yielding to the event loop between chunks."""
        seek_epochs = [
            [name, [list(pair) for pair in sorted(by_topic.items())]]
            for name, by_topic in sorted(self._seek_epochs.items())
        ]
        view = self._snapshot_views.begin(partial(_row, self._topics, self._kafka))
        # `expiry` holds the snapshot's optional last field.
        expiry = [self._last_expiry_ms] if self._kafka or self._last_expiry_ms else []
        return _snapshot(self.last_log_time_ms, list(self._topics), view, seek_epochs, expiry)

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
        store = cls()
        store.last_log_time_ms, subscriptions, *newer_fields = rest
        if newer_fields:  # the oldest snapshots have no seek epochs
            seek_epochs = newer_fields.pop(0)
            store._seek_epochs = {name: dict(by_topic) for name, by_topic in seek_epochs}
        if format_version >= 4:
            store._last_expiry_ms = newer_fields.pop(0)
        for name, topics, *kafka in unpack_rows(subscriptions):
            if kafka:
                expires, idle_since_ms, rows = kafka
                annotations = {(topic_id, number): (epoch, text) for topic_id, number, epoch, text in rows}
                store._kafka[name] = _KafkaState(expires, idle_since_ms, annotations)
                store._metadata_bytes += sum(map(_size_bytes, annotations.values()))
            store._topics[name] = {topic_id: _positions(flat) for topic_id, flat in topics}
            for topic_id, stored in store._topics[name].items():
                store._count += len(stored)
                for partition, (offset, _) in stored.items():
                    if offset < 0:
                        store._pending.setdefault((topic_id, partition), {})[name] = None
            yield
        return store


def client_seek_epoch(last_seek: int, topic_id: int) -> int:
    """Convert the log index of the last seek, or 0 if there was none, to the seek epoch that clients get.

    Before the first seek, the epoch identifies the topic, so that one from a deleted topic can be recognized.
    `resolve_seek_epoch` converts it back.
    """
    if last_seek:
        return last_seek
    return NO_SEEK_BASE + topic_id


def resolve_seek_epoch(client_epoch: int, topic_id: int) -> int:
    """Convert a client's seek epoch to that seek's log index, or to 0 if there was none.

    Raises StaleGeneration if the topic has been deleted and recreated since the client got the epoch.
    """
    if client_epoch < NO_SEEK_BASE:
        return client_epoch
    if client_epoch != NO_SEEK_BASE + topic_id:
        raise StaleGeneration(
            "the topic was deleted and recreated; nothing was committed: resume from the subscription's position",
            sought=True,
        )
    return 0


def _row(
    topics: dict[str, dict[int, dict[int, tuple[int, int]]]], kafka: dict[str, _KafkaState], name: str
) -> list[Any]:
    """Build a subscription's snapshot row: [name, [[topic id, [partition, offset, log time, ...]], ...]].

    The fields of its `_KafkaState` follow, if it has one.
    """
    topic_rows = []
    for topic_id, stored in sorted(topics.get(name, {}).items()):
        flat: list[int] = []
        for partition, (offset, log_time_ms) in sorted(stored.items()):
            flat += (partition, offset, log_time_ms)
        topic_rows.append([topic_id, flat])
    row: list[Any] = [name, topic_rows]
    state = kafka.get(name)
    if state is not None:
        annotations = [[*key, *annotation] for key, annotation in sorted(state.annotations.items())]
        row += [state.expires, state.idle_since_ms, annotations]
    return row


def _positions(flat: list[int]) -> dict[int, tuple[int, int]]:
    return {
        partition: (offset, log_time_ms)
        for partition, offset, log_time_ms in zip(flat[::3], flat[1::3], flat[2::3], strict=True)
    }


def _snapshot(
    log_time_ms: int, names: list[str], view: TableView[str], seek_epochs: list[Any], expiry: list[int]
) -> Steps[bytes]:
    sorted_names = yield from sorted_in_steps(names)
    rows = yield from pack_rows(view.rows(sorted_names))
    format_version = SNAPSHOT_FORMAT if expiry else 3  # format 3 has no expiry field
    return cbor2.dumps([format_version, log_time_ms, rows, seek_epochs, *expiry])
