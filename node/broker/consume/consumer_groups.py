"""Consumer group operations: translates topic names to ids and calls the group's coordinator.

These are the groups of native clients. `topic.groups` are the topic's Raft groups, one per partition.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypeVar

from msgspec import Struct, convert

from cluster.consumer_groups.membership import MEMBER_TOPICS_MAX, SESSION_MS_MAX, SESSION_MS_MIN, MemberAssignment
from cluster.model.names import check_subscription_name
from node.broker.consume.lag import LagService
from node.broker.consume.offsets import check_positions
from node.broker.results import GroupInfo, GroupSummary
from node.broker.service import BrokerContext, BrokerService, spawned
from node.coordinator.offsets import ANY_SEEK, resolve_seek_epoch
from node.coordinator.registry import coordinator_groups, coordinator_of
from node.rpc.base import Rpc
from node.rpc.consumer_groups import DescribeGroupsRpc, HeartbeatRpc, JoinGroupRpc, LeaveGroupRpc, MemberCommitRpc
from plait.wire.errors import BadRequest, LimitReached, NotFound, PlaitError, SettingInvalid
from replication.runtime.pacing import paced, paced_sorted
from replication.runtime.promise import Promise, rejected

T = TypeVar("T")
MEMBER_CHARACTERS_MAX = 100
MEMBER_CLIENT_CHARACTERS_MAX = 200


class GroupAssignment(Struct, frozen=True):
    """The partitions assigned to a member in one generation."""

    generation: int
    partitions: dict[str, list[int]]
    """Sorted partition numbers by topic, in name order."""


class ConsumerGroups(BrokerService):
    """Consumer group membership and commits (`Broker.groups`)."""

    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self._lag = LagService(context)

    @spawned("join")
    async def join(
        self, group: str, member: str, client: str, topics: Sequence[str], session_ms: int
    ) -> GroupAssignment:
        """Join or rejoin a group to read `topics`, with session timeout `session_ms`.

        The client chooses the `member` id, so a retry adds no second member. Rejects with NotFound, WrongKind,
        NameInvalid, SettingInvalid, LimitReached or NotLeader.
        """
        check_subscription_name(group)
        _check_member(member, client, session_ms)
        if not 0 < len(topics) <= MEMBER_TOPICS_MAX:
            raise LimitReached(
                f"a group member must read 1 to {MEMBER_TOPICS_MAX} topics, not {len(topics)}",
                reason="group_topics",
            )
        if any(self._metadata.resolve(name) is None for name in topics):
            await self._metadata.read_barrier()  # the topic may be new, so bring the catalogue up to date
        resolved_topics = [self._resolver.find(name, "topic") for name in topics]
        partition_counts = [(topic.topic_id, len(topic.groups)) for topic in resolved_topics]
        request = JoinGroupRpc(group, member, client, partition_counts, session_ms)
        return self._with_names(await self._call(group, request).wait())

    def heartbeat(
        self, group: str, member: str, acknowledged: int, known: int, wait_ms: int
    ) -> Promise[GroupAssignment]:
        """Renew a member's session and return its assignment.

        `known` is the latest generation that the member has heard of, and the call waits up to `wait_ms` for
        another. `acknowledged` is the last generation whose assignment the member has applied.
        Rejects with StaleGeneration for a non-member, or with NotLeader.
        """
        return self._call(group, HeartbeatRpc(group, member, acknowledged, known, wait_ms)).map(self._with_names)

    def leave(self, group: str, member: str) -> Promise[None]:
        """Leave a group, which reassigns the member's partitions immediately. Idempotent."""
        return self._call(group, LeaveGroupRpc(group, member))

    def commit(
        self,
        group: str,
        member: str,
        generation: int,
        name: str,
        positions: Sequence[tuple[int, int]],
        seek_epoch: int = ANY_SEEK,
    ) -> Promise[None]:
        """Commit a member's offsets in a topic.

        Rejects with StaleGeneration, storing nothing, if the member has not owned all these partitions since
        `generation` or if there has been a seek since `seek_epoch`.
        """
        try:
            check_subscription_name(group)
            topic = self._resolver.find(name, "topic")
            check_positions(topic, positions)
            seen_seek = resolve_seek_epoch(seek_epoch, topic.topic_id)  # in the form that the coordinator stores
        except PlaitError as error:
            return rejected(error)
        return self._call(group, MemberCommitRpc(group, member, generation, topic.topic_id, positions, seen_seek))

    @spawned("groups")
    async def names(self) -> list[GroupSummary]:
        """List the consumer groups that have members. Fails if any coordinator partition is unavailable."""
        summaries = []
        # Ask one coordinator at a time, because each builds its whole answer without letting other tasks run.
        for coordinator in coordinator_groups(self._catalogue):
            rows = await self._rpc.call(coordinator, DescribeGroupsRpc("")).wait()  # "" asks for all groups
            async for row in paced(self._clock, rows):
                names = [self._name_of(topic_id) for topic_id in row["topics"] if not self._is_internal(topic_id)]
                topics = sorted(name for name in names if name)
                summaries.append(GroupSummary(row["name"], row["members"], topics))
        return await paced_sorted(self._clock, summaries, lambda group: group.name)

    @spawned("group")
    async def describe(self, name: str, with_lag: bool = False) -> GroupInfo:
        """Describe a group's members, assignments and offsets. Rejects with NotFound if it has no members.

        `with_lag` needs the leaders of all the group's partitions.
        """
        check_subscription_name(name)
        rows = await self._call(name, DescribeGroupsRpc(name)).wait()
        if not rows:
            raise NotFound(
                f"subscription {name} has no group with members; for its lag, see `plait subscription describe`"
            )
        row = rows[0]
        topics = [
            {
                "name": self._name_of(topic_id),
                "partitions": await self._with_lag(topic_id, partitions) if with_lag else partitions,
            }
            for topic_id, partitions in row["topics"]
            if not self._is_internal(topic_id)
        ]
        topics.sort(key=lambda topic: str(topic["name"]))
        return convert({**row, "topics": topics}, GroupInfo)

    async def _with_lag(self, topic_id: int, partitions: list[dict[str, Any]]) -> list[dict[str, Any]]:
        topic = self._catalogue.topic_by_id(topic_id)
        if topic is None:
            return partitions
        positions = {partition["partition"]: partition["position"] for partition in partitions}
        lags = (await self._lag.lags(topic, {"": positions}))[""]
        return [partition | {"lag": lags.get(partition["partition"], 0)} for partition in partitions]

    def _call(self, group: str, request: Rpc[T]) -> Promise[T]:
        try:
            return self._rpc.call(coordinator_of(self._catalogue, group), request)
        except PlaitError as error:
            return rejected(error)

    def _with_names(self, assigned: MemberAssignment) -> GroupAssignment:
        """Replace topic ids with names, omitting topics that this node's catalogue lacks."""
        partitions: dict[str, list[int]] = {}
        for topic_id, partition in assigned.partitions:
            topic = self._catalogue.topic_by_id(topic_id)
            if topic is not None:
                partitions.setdefault(topic.name, []).append(partition)
        return GroupAssignment(assigned.generation, dict(sorted(partitions.items())))

    def _is_internal(self, topic_id: int) -> bool:
        """A Kafka group may read `__consumer_offsets`, which no other protocol has."""
        topic = self._catalogue.topic_by_id(topic_id)
        return topic is not None and topic.internal

    def _name_of(self, topic_id: int) -> str:
        """Return a topic's name, or "" if this node's catalogue lacks it."""
        topic = self._catalogue.topic_by_id(topic_id)
        return topic.name if topic is not None else ""


def _check_member(member: str, client: str, session_ms: int) -> None:
    if not 0 < len(member) <= MEMBER_CHARACTERS_MAX or not member.isprintable():
        raise BadRequest(
            f"a member id must have 1 to {MEMBER_CHARACTERS_MAX} printable characters, got {member!r:.120}"
        )
    if len(client) > MEMBER_CLIENT_CHARACTERS_MAX:
        raise BadRequest(
            f"a client name may have at most {MEMBER_CLIENT_CHARACTERS_MAX} characters, not {len(client)}"
        )
    if not SESSION_MS_MIN <= session_ms <= SESSION_MS_MAX:
        raise SettingInvalid(
            f"the session timeout must be from {SESSION_MS_MIN:,} to {SESSION_MS_MAX:,} ms, not {session_ms:,}"
        )
