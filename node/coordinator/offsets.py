"""Positions of stream subscriptions: which offset each has committed, per partition. A pure state machine.

    commit ──> {subscription: {topic id: {partition: (offset, stamp)}}}

A position is the offset of the next record that the subscription wants (as in Kafka: the last processed one + 1).
It may go back: that is a replay. Lives in the coordinator partition's group.

Commands in the log, big-endian:

    commit               1 | topic id u64 | stamp_ms i64 | length u16 | count u32 | name | count x (u32, i64)
    forget topic         2 | topic id u64
    forget subscription  3 | topic id u64 (0: of every topic) | length u16 | name
    seek                 4 | as commit
    commit since a seek  5 | sought u64 | commit

A seek is a commit that counts against those of readers who have not heard of it: theirs say since which seek they
read (its index in the log; 0: there was none), and are refused if there was another one.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from struct import Struct
from typing import Any

import cbor2

from cluster.model.commands import CommandUnknown
from cluster.model.features import DEPTH_FEATURE
from node.structures.run_map import HIGHEST_OFFSET
from plait.wire.errors import BadRequest, LimitReached, NameInvalid, StaleGeneration
from replication.machine.interface import NewerVersion, Steps
from replication.machine.snapshot_rows import Moment, Moments, in_order, pack_rows, unpack_rows

POSITIONS_MAX = 500_000
"""Positions (subscription x partition) that one coordinator partition keeps; a commit beyond it is refused."""
COMMIT_POSITIONS_MAX = 100_000
"""Positions in one commit."""
SUBSCRIPTION_NAME_BYTES_MAX = 255
"""Length of a subscription's name in UTF-8."""
PARTITION_MAX = (1 << 32) - 1
"""Highest number of a partition that the encoding has room for."""
EVERY_TOPIC = 0
"""No topic has this id."""

SNAPSHOT_FORMAT = 3
"""First element of a snapshot; 2 where there are few positions, and 1 until a subscription was set to another
place."""
FEW_POSITIONS = 1_000
"""So many can be written as older nodes read them."""
ANY_SEEK = -1
"""`sought` of a commit that counts whatever happened."""

NEVER_SOUGHT = 1 << 62
"""Plus a topic's id: what readers of a subscription are told that was never set to another place. They say it with
their commits, which so belong to that topic, and not to one that was made anew under its name."""

_COMMIT, _FORGET_TOPIC, _FORGET_SUBSCRIPTION, _SEEK, _COMMIT_SINCE = 1, 2, 3, 4, 5
_HEAD = Struct(">BQ")
_COMMIT_HEAD = Struct(">BQqHI")
_NAMED_HEAD = Struct(">BQH")
_POSITION = Struct(">Iq")


@dataclass(frozen=True, slots=True)
class CommitPositions:
    """A subscription is at these places of a topic."""

    subscription: str
    topic_id: int
    positions: tuple[tuple[int, int], ...]
    """(partition, offset of the next record wanted)."""
    stamp_ms: int
    sought: int = ANY_SEEK
    """The last seek that the reader has heard of."""
    is_seek: bool = False


@dataclass(frozen=True, slots=True)
class ForgetTopic:
    """A topic is gone, and every position in it."""

    topic_id: int


@dataclass(frozen=True, slots=True)
class ForgetSubscription:
    """A subscription's positions in a topic, or in all of them, are gone."""

    subscription: str
    topic_id: int = EVERY_TOPIC


PositionCommand = CommitPositions | ForgetTopic | ForgetSubscription


def encode_command(command: PositionCommand) -> bytes:
    """A command as it goes into the log. Raises NameInvalid, LimitReached or BadRequest."""
    if isinstance(command, CommitPositions):
        return _encode_commit(command)
    if isinstance(command, ForgetTopic):
        return _HEAD.pack(_FORGET_TOPIC, command.topic_id)
    name = _encode_name(command.subscription)
    return _NAMED_HEAD.pack(_FORGET_SUBSCRIPTION, command.topic_id, len(name)) + name


def decode_command(command: bytes) -> PositionCommand:
    """A command from the log. Raises CommandUnknown for a kind that only a newer version knows."""
    kind, topic_id = _HEAD.unpack_from(command)
    if kind == _COMMIT_SINCE:
        commit = decode_command(command[_HEAD.size :])
        assert isinstance(commit, CommitPositions), "nothing else is written so"
        return replace(commit, sought=topic_id)
    if kind in (_COMMIT, _SEEK):
        _, _, stamp_ms, length, count = _COMMIT_HEAD.unpack_from(command)
        begin = _COMMIT_HEAD.size + length
        name = command[_COMMIT_HEAD.size : begin].decode()
        packed = command[begin : begin + count * _POSITION.size]
        positions = tuple(_POSITION.iter_unpack(packed))
        return CommitPositions(name, topic_id, positions, stamp_ms, is_seek=kind == _SEEK)
    if kind == _FORGET_TOPIC:
        return ForgetTopic(topic_id)
    if kind == _FORGET_SUBSCRIPTION:
        length = _NAMED_HEAD.unpack_from(command)[2]
        return ForgetSubscription(command[_NAMED_HEAD.size : _NAMED_HEAD.size + length].decode(), topic_id)
    raise CommandUnknown(f"a command of kind {kind} to the stream positions")


def _encode_commit(command: CommitPositions) -> bytes:
    positions = command.positions
    if len(positions) > COMMIT_POSITIONS_MAX:
        raise LimitReached(
            f"a commit of {len(positions)} positions is over the limit of {COMMIT_POSITIONS_MAX}; "
            "nothing was committed: commit fewer at once",
            limit=COMMIT_POSITIONS_MAX,
        )
    for partition, offset in positions:
        if not (0 <= partition <= PARTITION_MAX and 0 <= offset <= HIGHEST_OFFSET):
            raise BadRequest(f"partition {partition}, offset {offset} is no position; nothing was committed")
    name = _encode_name(command.subscription)
    kind = _SEEK if command.is_seek else _COMMIT
    head = _COMMIT_HEAD.pack(kind, command.topic_id, command.stamp_ms, len(name), len(positions))
    since = _HEAD.pack(_COMMIT_SINCE, command.sought) if command.sought != ANY_SEEK else b""
    return b"".join((since, head, name, *(_POSITION.pack(*position) for position in positions)))


def _encode_name(subscription: str) -> bytes:
    try:
        name = subscription.encode()
    except UnicodeEncodeError:
        raise NameInvalid("a subscription's name is not Unicode text; nothing was done: use another") from None
    if not 0 < len(name) <= SUBSCRIPTION_NAME_BYTES_MAX:
        raise NameInvalid(
            f"a subscription's name has 1 to {SUBSCRIPTION_NAME_BYTES_MAX} bytes, this one {len(name)}; "
            "nothing was done: use another"
        )
    return name


class StreamPositions:
    """All positions of one coordinator partition."""

    def __init__(self) -> None:
        self._topics: dict[str, dict[int, dict[int, tuple[int, int]]]] = {}  # no empty dict inside
        self._count = 0
        self._sought: dict[str, dict[int, int]] = {}  # as _topics: the index of the last seek, where there was one
        self.last_stamp_ms = 0
        """The largest stamp so far; never falls."""
        self._moments: Moments[str] = Moments()

    def __len__(self) -> int:
        """How many positions there are."""
        return self._count

    # Commands

    def apply_command(self, index: int, command: bytes) -> None:
        """Apply one committed command. Raises LimitReached, having changed nothing; CommandUnknown."""
        decoded = decode_command(command)
        if isinstance(decoded, CommitPositions):
            self._commit(decoded)
            if decoded.is_seek:
                self._sought.setdefault(decoded.subscription, {})[decoded.topic_id] = index
        elif isinstance(decoded, ForgetTopic):
            for subscription in self.subscriptions(decoded.topic_id):
                self._forget(subscription, decoded.topic_id)
        elif decoded.topic_id == EVERY_TOPIC:
            for topic_id in list(self._topics.get(decoded.subscription, ())):
                self._forget(decoded.subscription, topic_id)
        else:
            self._forget(decoded.subscription, decoded.topic_id)

    def check_room(self, command: CommitPositions) -> None:
        """Raises LimitReached if there is no room for what a commit would add."""
        kept = self._topics.get(command.subscription, {}).get(command.topic_id, {})
        new = len({partition for partition, _ in command.positions if partition not in kept})
        if self._count + new > POSITIONS_MAX:
            raise LimitReached(
                f"{self._count} positions are kept of at most {POSITIONS_MAX}; nothing was committed: "
                "delete subscriptions that are no longer used",
                limit=POSITIONS_MAX,
            )

    def _commit(self, command: CommitPositions) -> None:
        if command.sought not in (ANY_SEEK, self.sought(command.subscription, command.topic_id)):
            raise StaleGeneration(
                f"subscription {command.subscription} was set to another place since; nothing was committed: go "
                "on from there",
                sought=True,
            )
        self.check_room(command)
        self.keep(command)

    def keep(self, command: CommitPositions) -> None:
        """Commit what there was room for when it was promised."""
        self.last_stamp_ms = max(self.last_stamp_ms, command.stamp_ms)
        if command.positions:
            self._moments.before(command.subscription)
            target = self._topics.setdefault(command.subscription, {}).setdefault(command.topic_id, {})
            self._count -= len(target)
            for partition, offset in command.positions:
                target[partition] = (offset, self.last_stamp_ms)
            self._count += len(target)

    def _forget(self, subscription: str, topic_id: int) -> None:
        self._moments.before(subscription)
        sought = self._sought.get(subscription, {})
        if sought.pop(topic_id, None) is not None and not sought:
            del self._sought[subscription]
        topics = self._topics.get(subscription)
        gone = topics.pop(topic_id, None) if topics is not None else None
        if gone is not None:
            self._count -= len(gone)
            if not topics:
                del self._topics[subscription]

    # Questions

    def positions(self, subscription: str, topic_id: int) -> list[tuple[int, int]]:
        """(partition, offset) of a subscription in a topic, by partition; where it never committed is absent."""
        kept = self._topics.get(subscription, {}).get(topic_id, {})
        return [(partition, kept[partition][0]) for partition in sorted(kept)]

    def sought(self, subscription: str, topic_id: int) -> int:
        """Which seek of a subscription in a topic was the last, by its index in the log; 0: there was none."""
        return self._sought.get(subscription, {}).get(topic_id, 0)

    def of_topic(self, topic_id: int) -> dict[str, dict[int, int]]:
        """Every subscription's positions in a topic: {subscription: {partition: offset}}, both sorted."""
        return {name: dict(self.positions(name, topic_id)) for name in self.subscriptions(topic_id)}

    def committed_ms(self, subscription: str, topic_id: int) -> int | None:
        """Stamp of a subscription's last commit to a topic; None: there was none."""
        kept = self._topics.get(subscription, {}).get(topic_id)
        return max(stamp_ms for _, stamp_ms in kept.values()) if kept else None

    def topics(self) -> list[int]:
        """The ids of all topics that some subscription has a position in, sorted."""
        return sorted({topic_id for topics in self._topics.values() for topic_id in topics})

    def subscriptions(self, topic_id: int) -> list[str]:
        """Names of the subscriptions that have a position in a topic, sorted."""
        return sorted(name for name, topics in self._topics.items() if topic_id in topics)

    # Snapshots

    @property
    def is_plain(self) -> bool:
        """Its snapshot is one that all nodes read."""
        return not self._sought and self._count <= FEW_POSITIONS

    def snapshot(self) -> Steps[bytes]:
        """The state, as of now; equal states give equal bytes."""
        sought = [[name, [list(each) for each in sorted(of.items())]] for name, of in sorted(self._sought.items())]
        moment = self._moments.begin(partial(_row, self._topics))
        return _snapshot(self.last_stamp_ms, list(self._topics), moment, sought, self._count <= FEW_POSITIONS)

    def become(self, other: StreamPositions) -> None:
        """Have the state of one that is not used any more."""
        vars(self).update(vars(other))

    @classmethod
    def restored(cls, state: bytes) -> Steps[StreamPositions]:
        """What `snapshot` described. Raises ValueError for a format of a newer version."""
        form, *rest = cbor2.loads(state)
        if form > SNAPSHOT_FORMAT:
            raise NewerVersion(f"stream positions of format {form}; this version reads {SNAPSHOT_FORMAT}")
        found = cls()
        found.last_stamp_ms, subscriptions, *sought = rest
        found._sought = {name: dict(map(tuple, of)) for name, of in sought[0]} if sought else {}
        for name, topics in unpack_rows(subscriptions):
            found._topics[name] = {topic_id: _positions(flat) for topic_id, flat in topics}
            found._count += sum(map(len, found._topics[name].values()))
            yield
        return found


def known_seek(told: int, topic_id: int, features: int) -> int:
    """Which seek a reader knows, by what it was told; any, as long as there are nodes that do not know of seeks.
    Raises StaleGeneration if it was told that of another topic."""
    if features < DEPTH_FEATURE:
        return ANY_SEEK
    if told < NEVER_SOUGHT:
        return told
    if told != NEVER_SOUGHT + topic_id:
        raise StaleGeneration(
            "the topic was deleted and made anew since; nothing was committed: go on where the subscription is",
            sought=True,
        )
    return 0


def _row(topics: dict[str, dict[int, dict[int, tuple[int, int]]]], name: str) -> list[Any]:
    """[name, [[topic id, [partition, offset, stamp, partition, ...]], ...]]."""
    return [
        name,
        [
            [topic_id, [item for partition in sorted(kept) for item in (partition, *kept[partition])]]
            for topic_id, kept in sorted(topics.get(name, {}).items())
        ],
    ]


def _positions(flat: list[int]) -> dict[int, tuple[int, int]]:
    return {
        partition: (offset, stamp_ms)
        for partition, offset, stamp_ms in zip(flat[::3], flat[1::3], flat[2::3], strict=True)
    }


def _snapshot(stamp_ms: int, names: list[str], moment: Moment[str], sought: list[Any], few: bool) -> Steps[bytes]:
    rows = moment.rows((yield from in_order(names)))
    if few:
        return cbor2.dumps([2, stamp_ms, list(rows), sought] if sought else [1, stamp_ms, list(rows)])
    return cbor2.dumps([SNAPSHOT_FORMAT, stamp_ms, (yield from pack_rows(rows)), sought])
