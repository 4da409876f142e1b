"""Coordinator RPCs for consumer groups and committed offsets."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, Self

from cluster.consumer_groups.commands import CommitAsMember, JoinGroup, encode_group_command
from cluster.consumer_groups.membership import Assigned
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.offsets import ANY_SEEK, CommitPositions, ForgetSubscription, encode_command
from node.coordinator.seek_watchers import Position
from node.rpc.base import Done, OfCoordinator, Plain, certain
from plait.wire.frames import decode_plain, encode_plain
from replication.peers.channels import Answer
from replication.runtime.actor import Promise
from replication.runtime.environment import Buffer

Positions = dict[str, dict[int, int]]
"""Committed offsets as {subscription: {partition: offset}}."""


class _Assigns(OfCoordinator[Assigned]):
    """Base class for RPCs that return a group member's partition assignment."""

    @staticmethod
    def answer(result: Assigned) -> Answer:
        return [result.generation], [encode_plain([list(place) for place in result.partitions])]

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Assigned:
        return Assigned(words[0], tuple((topic, number) for topic, number in decode_plain(bytes(payload))))


class WithPositions(OfCoordinator[None]):
    """Base class for RPCs that send (partition, offset) pairs as the payload and other fields in the header."""

    positions: Sequence[tuple[int, int]]

    def words(self) -> list[Any]:
        return [word for word in Plain.words(self) if word is not self.positions]

    def payload(self) -> Sequence[Buffer]:
        return [encode_plain([list(position) for position in self.positions])]

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> Self:
        positions = [(number, offset) for number, offset in decode_plain(bytes(payload))]
        at = [each.name for each in dataclasses.fields(cls)].index("positions")  # type: ignore[arg-type]  # all are dataclasses
        return cls(*[*words[:at], positions, *words[at:]])


class _Commits(Done, WithPositions):
    """Base class for offset commits. A seek epoch of ANY_SEEK is omitted, because older nodes lack the field."""

    sought: int

    def words(self) -> list[Any]:
        words = WithPositions.words(self)
        return words if self.sought != ANY_SEEK else words[:-1]


@dataclass(frozen=True, slots=True)
class CommitTo(_Commits):
    """Commit a stream subscription's offsets. Not idempotent: a retry could overwrite a later commit."""

    KIND: ClassVar[int] = 6
    REPEATS: ClassVar[bool] = False
    subscription: str
    topic_id: int
    positions: Sequence[tuple[int, int]]
    sought: int = ANY_SEEK

    def act(self, coordinator: Coordinator) -> Promise[None]:
        command = _commit(coordinator, self.subscription, self.topic_id, self.positions, self.sought)
        return coordinator.replica.submit(command)


@dataclass(frozen=True, slots=True)
class PositionsOf(OfCoordinator[Positions]):
    """Read the committed offsets of a topic's subscriptions."""

    KIND: ClassVar[int] = 7
    READS: ClassVar[bool] = True
    subscription: str
    """An empty name selects all subscriptions on this coordinator."""
    topic_id: int

    def act(self, coordinator: Coordinator) -> Promise[Positions]:
        def look() -> Positions:
            positions = coordinator.state.positions
            if self.subscription:
                coordinator.state.transactions.staged.check_decided(self.subscription, self.topic_id)
                return {self.subscription: dict(positions.positions(self.subscription, self.topic_id))}
            return positions.of_topic(self.topic_id)

        return certain(coordinator.replica.confirmed(), look)

    @staticmethod
    def answer(result: Positions) -> Answer:
        rows = [[name, [list(each) for each in stored.items()]] for name, stored in result.items()]
        return [], [encode_plain(rows)]

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Positions:
        return {name: dict(map(tuple, stored)) for name, stored in decode_plain(bytes(payload))}


@dataclass(frozen=True, slots=True)
class JoinTo(_Assigns):
    """Join or rejoin a consumer group."""

    KIND: ClassVar[int] = 8
    group: str
    member: str
    client: str
    topics: Sequence[tuple[int, int]]
    session_ms: int

    def act(self, coordinator: Coordinator) -> Promise[Assigned]:
        stamp_ms = coordinator.wall_ms()
        return coordinator.join(
            JoinGroup(self.group, self.member, self.client, tuple(self.topics), self.session_ms, stamp_ms)
        )

    def words(self) -> list[Any]:
        return [self.group, self.member, self.client, self.session_ms]

    def payload(self) -> Sequence[Buffer]:
        return [encode_plain([list(topic) for topic in self.topics])]

    @classmethod
    def read(cls, words: list[Any], payload: memoryview) -> JoinTo:
        group, member, client, session_ms = words
        topics = [(topic, count) for topic, count in decode_plain(bytes(payload))]
        return cls(group, member, client, topics, session_ms)


@dataclass(frozen=True, slots=True)
class HeartbeatTo(_Assigns):
    """Renew a group member's session and long-poll for its assignment. See `Coordinator.heartbeat`."""

    KIND: ClassVar[int] = 9
    READS: ClassVar[bool] = True
    group: str
    member: str
    acknowledged: int
    known: int
    for_ms: int

    @property
    def wait_ms(self) -> int:
        return self.for_ms

    def act(self, coordinator: Coordinator) -> Promise[Assigned]:
        return coordinator.heartbeat(self.group, self.member, self.acknowledged, self.known, self.for_ms)


@dataclass(frozen=True, slots=True)
class LeaveFrom(Done, OfCoordinator[None]):
    """Leave a consumer group."""

    KIND: ClassVar[int] = 10
    group: str
    member: str

    def act(self, coordinator: Coordinator) -> Promise[None]:
        return coordinator.leave(self.group, self.member)


@dataclass(frozen=True, slots=True)
class MemberCommitTo(_Commits):
    """Commit offsets as a group member. Not idempotent: a retry could overwrite a later commit."""

    KIND: ClassVar[int] = 11
    REPEATS: ClassVar[bool] = False
    group: str
    member: str
    generation: int
    topic_id: int
    positions: Sequence[tuple[int, int]]
    sought: int = ANY_SEEK

    def act(self, coordinator: Coordinator) -> Promise[None]:
        positions = _commit(coordinator, self.group, self.topic_id, self.positions, self.sought)
        command = CommitAsMember(self.group, self.member, self.generation, positions)
        return coordinator.replica.submit(encode_group_command(command))


@dataclass(frozen=True, slots=True)
class GroupsOf(OfCoordinator[list[dict[str, Any]]]):
    """Describe one consumer group, or summarize all of the coordinator's groups if `group` is empty."""

    KIND: ClassVar[int] = 12
    READS: ClassVar[bool] = True
    group: str

    def act(self, coordinator: Coordinator) -> Promise[list[dict[str, Any]]]:
        return certain(coordinator.replica.confirmed(), lambda: coordinator.described(self.group))


@dataclass(frozen=True, slots=True)
class PositionOf(OfCoordinator[Position]):
    """Read a stream subscription's offsets, long-polling until its seek epoch differs from `known_epoch`."""

    KIND: ClassVar[int] = 37
    READS: ClassVar[bool] = True
    subscription: str
    topic_id: int
    known: int
    for_ms: int

    @property
    def wait_ms(self) -> int:
        return self.for_ms

    def act(self, coordinator: Coordinator) -> Promise[Position]:
        return coordinator.position(self.subscription, self.topic_id, self.known, self.for_ms)

    @staticmethod
    def answer(result: Position) -> Answer:
        return [result.sought], [encode_plain([list(each) for each in result.offsets])]

    @staticmethod
    def result(words: list[Any], payload: memoryview) -> Position:
        return Position(words[0], [(number, at) for number, at in decode_plain(bytes(payload))])


@dataclass(frozen=True, slots=True)
class SetPosition(Done, WithPositions):
    """Seek a stream subscription, overriding concurrent commits. Empty `positions` deletes its offsets.

    Not idempotent: a retry would undo the progress made since the first attempt.
    """

    KIND: ClassVar[int] = 38
    REPEATS: ClassVar[bool] = False
    subscription: str
    topic_id: int
    positions: Sequence[tuple[int, int]]

    def act(self, coordinator: Coordinator) -> Promise[None]:
        name, topic_id, positions = self.subscription, self.topic_id, tuple(self.positions)
        if not positions:
            return coordinator.replica.submit(encode_command(ForgetSubscription(name, topic_id)))
        command = CommitPositions(name, topic_id, positions, coordinator.wall_ms(), is_seek=True)
        return coordinator.replica.submit(encode_command(command))


def _commit(
    coordinator: Coordinator, subscription: str, topic_id: int, positions: Sequence[tuple[int, int]], sought: int
) -> bytes:
    stamp_ms = coordinator.wall_ms()
    return encode_command(CommitPositions(subscription, topic_id, tuple(positions), stamp_ms, sought))
