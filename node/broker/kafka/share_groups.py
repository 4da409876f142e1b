"""Kafka's share groups (KIP-932) and group configs.

A share group is the shared subscriptions with its name, one for each topic that it has read. On a queue it has no
state: its members compete with the queue's other consumers.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from cluster.catalogue.group_configs import SUBSCRIPTION_SETTINGS, GroupConfig
from cluster.catalogue.topics import Topic
from cluster.model.definition_commands import ChangeGroupConfigs
from cluster.model.features import LEVEL_7, check_features
from cluster.model.names import check_subscription_name
from node.broker.consume.consumer_groups import MEMBER_CHARACTERS_MAX, MEMBER_CLIENT_CHARACTERS_MAX
from node.broker.consume.subscriptions import TopicSubscriptions
from node.broker.kafka.consumer_groups import ID_CHARACTERS_MAX, SUBSCRIPTION_CHARACTERS_MAX
from node.broker.service import BrokerContext, BrokerService, spawned
from node.coordinator.kafka.share_members import Place, ShareMember
from node.coordinator.registry import coordinator_groups, coordinator_of
from node.delivery.lease_owners import BATCHES_REQUEST, SHARE_REQUEST
from node.rpc.base import Rpc
from node.rpc.kafka.share_groups import DescribeShareGroupRpc, ListShareGroupsRpc, ShareHeartbeatRpc
from node.rpc.partition import DescribeRpc
from node.state.machine import QUEUE_SUBSCRIPTION
from plait.wire.errors import AlreadyExists, BadRequest, InUse, NotFound
from replication.runtime.promise import Promise

__all__ = ["BATCHES_REQUEST", "SHARE_REQUEST", "Place", "Position", "ShareGroup", "ShareGroups", "ShareMember"]

T = TypeVar("T")
REJOIN_MS = 2_000
"""The time beyond a heartbeat interval that members are given to find a coordinator's new leader."""


class ShareGroup(Struct, frozen=True):
    name: str
    topics: list[str]
    """The topics in which the group has offsets, and the names to which its members subscribe."""
    has_members: bool
    members: list[tuple[ShareMember, list[Place]]] = []
    """Empty in a list of all groups."""

    @property
    def state(self) -> str:
        return "Stable" if self.has_members else "Empty"


class Position(NamedTuple):
    """A share group's first unsettled offset in a partition, and its number of unsettled records."""

    start_offset: int
    lag: int


class ShareGroups(BrokerService):
    """`Broker.share_groups`. Records are leased and settled through `Broker.receiver`."""

    def __init__(self, context: BrokerContext, subscriptions: TopicSubscriptions) -> None:
        super().__init__(context)
        self._subscriptions = subscriptions

    def configs(self, group: str) -> GroupConfig:
        return self._catalogue.definitions.group_configs.of(group)

    @spawned("configure group")
    async def configure(self, group: str, values: Mapping[str, str | None]) -> None:
        """Change configs, and the settings that they stand for in the group's subscriptions. Safe to repeat."""
        await self._metadata.submit(ChangeGroupConfigs(group, dict(values), log_time_ms=0))
        settings = self.configs(group).subscription_settings()
        changed = {setting: settings[setting] for name, setting in SUBSCRIPTION_SETTINGS.items() if name in values}
        for topic in self.topics_by_group().get(group, ()) if changed else ():
            with suppress(NotFound):
                await self._subscriptions.change(topic, group, changed).wait()

    @spawned("share heartbeat")
    async def heartbeat(self, group: str, member: ShareMember) -> list[Place]:
        """Rejects with BadRequest, LimitReached, or with StaleGeneration or WrongKind and a `reason`."""
        _check(member)
        member = replace(member, client=member.client[:MEMBER_CLIENT_CHARACTERS_MAX])
        session_ms = self.configs(group).number("share.session.timeout.ms")
        if member.epoch == 0:
            await self._metadata.read_barrier()
        return await self._call(group, ShareHeartbeatRpc(group, member, session_ms)).wait()

    async def subscribe(self, group: str, topic: Topic) -> None:
        """Give a group a subscription to a topic, unless it has one or the topic is a queue."""
        if topic.kind == "topic" and self._catalogue.subscriptions.get(topic.topic_id, group) is None:
            await self._metadata.read_barrier()  # so that the start follows a config that was just set
            config = self.configs(group)
            settings = config.subscription_settings() | config.start_settings(self._clock.wall_ms())
            with suppress(AlreadyExists, NotFound):
                await self._subscriptions.subscribe(topic.name, group, settings).wait()

    @spawned("describe share group")
    async def describe(self, group: str, must_be_empty: bool = False) -> ShareGroup | None:
        """Describe a group, or return None if it has neither members nor offsets. May reject with InUse."""
        found = await self._call(group, DescribeShareGroupRpc(group)).wait()
        await self._metadata.read_barrier()
        topics = set(self.topics_by_group().get(group, ()))
        rejoin_ms = min(self.configs(group).number("share.heartbeat.interval.ms"), 15_000) + REJOIN_MS
        while must_be_empty and topics and not found.members and found.led_ms < rejoin_ms:
            await self._clock.sleep_ms(rejoin_ms - found.led_ms)
            found = await self._call(group, DescribeShareGroupRpc(group)).wait()
        if must_be_empty and found.members:
            raise InUse(f"share group {group} has members; nothing was changed: stop its consumers first")
        topics.update(*(member.topics or () for member, _ in found.members))
        return (
            ShareGroup(group, sorted(topics), bool(found.members), found.members)
            if topics or found.members
            else None
        )

    @spawned("share groups")
    async def coordinated_here(self) -> list[ShareGroup]:
        if self._catalogue.features < LEVEL_7:
            return []
        await self._metadata.read_barrier()
        replicas = {each: self._replicas.coordinator(each) for each in coordinator_groups(self._catalogue)}
        led = [each for each, local in replicas.items() if local is not None and local.replica.ready]
        active: dict[str, list[str]] = {}
        for pending in [self._rpc.call(each, ListShareGroupsRpc()) for each in led]:
            active |= await pending.wait()
        stored = self.topics_by_group()
        return [
            ShareGroup(name, sorted({*stored.get(name, ()), *active.get(name, ())}), name in active)
            for name in sorted({*stored, *active})
            if coordinator_of(self._catalogue, name) in led
        ]

    @spawned("share offsets")
    async def positions(self, group: str, key: str) -> dict[int, Position]:
        """Return the group's position in each partition of a topic or queue in which it has one."""
        topic = self._resolver.find(key)
        found = {}
        name = QUEUE_SUBSCRIPTION if topic.kind == "queue" else group
        for number, pending in enumerate([self._rpc.call(each, DescribeRpc()) for each in topic.groups]):
            stats = await pending.wait()
            if name in stats.shared:
                floor = stats.partition.get("subscriptions", {}).get(name, [stats.partition["start"]])[0]
                found[number] = Position(floor, stats.shared[name][0])
        return found

    def topics_by_group(self) -> dict[str, list[str]]:
        """Return the topics of the subscriptions that share groups created."""
        found = defaultdict(list)
        for each in self._catalogue.subscriptions.all():
            if each.settings.isolation and (topic := self._catalogue.topic_by_id(each.topic_id)):
                found[each.name].append(topic.name)
        return found

    def _call(self, group: str, request: Rpc[T]) -> Promise[T]:
        check_features(LEVEL_7, self._catalogue.features)
        return self._rpc.call(coordinator_of(self._catalogue, check_subscription_name(group)), request)


def _check(member: ShareMember) -> None:
    for what, text, limit in (
        ("member id", member.member, MEMBER_CHARACTERS_MAX),
        ("rack id", member.rack_id, ID_CHARACTERS_MAX),
    ):
        if text is not None and not (0 < len(text) <= limit and text.isprintable()):
            raise BadRequest(f"the {what} must have 1 to {limit} printable characters, got {text!r:.300}")
    if member.epoch < -1 or (member.epoch == 0 and member.topics is None):
        raise BadRequest("a member joins with epoch 0 and its topics, and leaves with epoch -1")
    if sum(len(name) + 1 for name in member.topics or ()) > SUBSCRIPTION_CHARACTERS_MAX:
        raise BadRequest(f"a member's topic names may have {SUBSCRIPTION_CHARACTERS_MAX:,} characters in all")
