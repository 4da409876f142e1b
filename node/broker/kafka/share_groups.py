"""Kafka's share groups (KIP-932) and group configs.

A share group has a shared subscription, under its own name, in each topic that it has read. On a queue it has no
state: its members compete with the queue's other consumers.

A `Place` is a member's rank among one topic's subscribers, from which its partitions follow. A record is *settled*
once it is acknowledged or rejected.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from cluster.catalogue.group_configs import CONFIGS, SUBSCRIPTION_SETTINGS, GroupConfig
from cluster.catalogue.topics import Topic
from cluster.model.definition_commands import ChangeGroupConfigs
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
RECONCILING_INTERVAL_MS = 200
"""The heartbeat interval for a member that waits for partitions or has some to release."""
INTERVAL_WITH_LOGINS_MS = 5_000
"""Kafka's default heartbeat interval."""
_HEARTBEAT_WAIT_MS_MAX = 15_000
"""The longest heartbeat interval that `describe` allows for when it waits for members to rejoin."""
_JOINING_EPOCH = 0
_LEAVING_EPOCH = -1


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

    def default_of(self, name: str) -> str:
        """Return the value that a config has in this cluster unless it is set."""
        has_longer_default = name.endswith(".heartbeat.interval.ms") and self._catalogue.accounts.enabled
        return str(INTERVAL_WITH_LOGINS_MS) if has_longer_default else CONFIGS[name].default

    def heartbeat_interval_ms(self, group: str, kind: str, is_reconciling: bool = False) -> int:
        """Return the interval for a member of a "consumer" or "share" group.

        librdkafka closes a connection on which a heartbeat has waited for one interval, even during the login. If
        logins take longer, as on a busy host, it never reaches its coordinator. So they get Kafka's interval.
        """
        config = self.configs(group)
        name = f"{kind}.heartbeat.interval.ms"
        interval_ms = config.number(name)
        if not self._catalogue.accounts.enabled:
            return min(interval_ms, RECONCILING_INTERVAL_MS) if is_reconciling else interval_ms
        if name in config.overrides:
            return interval_ms
        return max(interval_ms, min(INTERVAL_WITH_LOGINS_MS, config.number(f"{kind}.session.timeout.ms") // 3))

    @spawned("configure group")
    async def configure(self, group: str, values: Mapping[str, str | None]) -> None:
        """Change configs, and the settings that they stand for in the group's subscriptions. Safe to repeat."""
        await self._metadata.submit(ChangeGroupConfigs(group, dict(values)))
        settings = self.configs(group).subscription_settings()
        changed = {setting: settings[setting] for name, setting in SUBSCRIPTION_SETTINGS.items() if name in values}
        if not changed:
            return
        for topic in self.topics_by_group().get(group, ()):
            with suppress(NotFound):
                await self._subscriptions.change(topic, group, changed).wait()

    @spawned("share heartbeat")
    async def heartbeat(self, group: str, member: ShareMember) -> list[Place]:
        """Send a member's heartbeat to its coordinator, and return its assignment.

        Rejects with BadRequest, LimitReached, or with StaleGeneration or WrongKind and a `reason`.
        """
        _check(member)
        member = replace(member, client=member.client[:MEMBER_CLIENT_CHARACTERS_MAX])
        session_ms = self.configs(group).number("share.session.timeout.ms")
        if member.epoch == _JOINING_EPOCH:
            await self._metadata.read_barrier()
        return await self._call(group, ShareHeartbeatRpc(group, member, session_ms)).wait()

    async def subscribe(self, group: str, topic: Topic) -> None:
        """Give a group a subscription to a topic, unless it has one or the topic is a queue."""
        if topic.kind == "topic" and self._catalogue.subscriptions.get(topic.topic_id, group) is None:
            await self._metadata.read_barrier()  # the config that says where to start may have just been set
            config = self.configs(group)
            settings = config.subscription_settings() | config.start_settings(self._clock.wall_ms())
            with suppress(AlreadyExists, NotFound):
                await self._subscriptions.subscribe(topic.name, group, settings).wait()

    @spawned("describe share group")
    async def describe(self, group: str, must_be_empty: bool = False) -> ShareGroup | None:
        """Describe a group, or return None if it has neither members nor offsets.

        With `must_be_empty`, rejects with InUse if it has members.
        """
        report = await self._call(group, DescribeShareGroupRpc(group)).wait()
        await self._metadata.read_barrier()
        topics = set(self.topics_by_group().get(group, ()))
        heartbeat_ms = self.heartbeat_interval_ms(group, "share")
        if must_be_empty:
            rejoin_ms = min(heartbeat_ms, _HEARTBEAT_WAIT_MS_MAX) + REJOIN_MS
            # A coordinator's new leader learns of the members only from their heartbeats. So the group is known to
            # be empty only once `led_ms`, the time for which that leader has led, has reached `rejoin_ms`.
            # There is no wait for a group that has no offsets in any topic.
            while topics and not report.members and report.led_ms < rejoin_ms:
                await self._clock.sleep_ms(rejoin_ms - report.led_ms)
                report = await self._call(group, DescribeShareGroupRpc(group)).wait()
            if report.members:
                raise InUse(f"share group {group} has members; nothing was changed: stop its consumers first")
        for member, _ in report.members:
            topics.update(member.topics or ())
        if not topics and not report.members:
            return None
        return ShareGroup(group, sorted(topics), bool(report.members), report.members)

    @spawned("share groups")
    async def coordinated_here(self) -> list[ShareGroup]:
        """List the share groups whose coordinators this node leads."""
        await self._metadata.read_barrier()
        led = []  # the Raft groups of the coordinators that this node leads
        for raft_group in coordinator_groups(self._catalogue):
            coordinator = self._replicas.coordinator(raft_group)
            if coordinator is not None and coordinator.replica.ready:
                led.append(raft_group)
        active: dict[str, list[str]] = {}  # the subscribed topics of each group that has members
        for pending in [self._rpc.call(raft_group, ListShareGroupsRpc()) for raft_group in led]:
            active |= await pending.wait()
        stored = self.topics_by_group()
        return [
            ShareGroup(name, sorted({*stored.get(name, ()), *active.get(name, ())}), name in active)
            for name in sorted({*stored, *active})
            if coordinator_of(self._catalogue, name) in led
        ]

    @spawned("share offsets")
    async def positions(self, group: str, key: str) -> dict[int, Position]:
        """Return the group's positions in the topic or queue `key`, for the partitions in which it has one."""
        topic = self._resolver.find(key)
        positions = {}
        subscription = QUEUE_SUBSCRIPTION if topic.kind == "queue" else group
        calls = [self._rpc.call(raft_group, DescribeRpc()) for raft_group in topic.groups]
        for number, pending in enumerate(calls):
            stats = await pending.wait()
            if subscription not in stats.shared:  # the figures of the partition's shared subscriptions, by name
                continue
            backlog, *_ = stats.shared[subscription]
            # A queue's start is its first unsettled offset. A topic reports that offset for each subscription.
            start_offset = stats.partition["start"]
            subscriptions = stats.partition.get("subscriptions", {})  # a queue has none
            if subscription in subscriptions:
                start_offset, *_ = subscriptions[subscription]
            positions[number] = Position(start_offset, lag=backlog)
        return positions

    def topics_by_group(self) -> dict[str, list[str]]:
        """Return, by share group, the topics in which it has created a subscription."""
        topics = defaultdict(list)
        for subscription in self._catalogue.subscriptions.all():
            if subscription.settings.isolation:  # only share groups set an isolation level
                topic = self._catalogue.topic_by_id(subscription.topic_id)
                if topic is not None:
                    topics[subscription.name].append(topic.name)
        return topics

    def _call(self, group: str, request: Rpc[T]) -> Promise[T]:
        return self._rpc.call(coordinator_of(self._catalogue, check_subscription_name(group)), request)


def _check(member: ShareMember) -> None:
    for what, text, limit in (
        ("member id", member.member, MEMBER_CHARACTERS_MAX),
        ("rack id", member.rack_id, ID_CHARACTERS_MAX),
    ):
        if text is not None and not (0 < len(text) <= limit and text.isprintable()):
            raise BadRequest(f"the {what} must have 1 to {limit} printable characters, got {text!r:.300}")
    if member.epoch < _LEAVING_EPOCH or (member.epoch == _JOINING_EPOCH and member.topics is None):
        raise BadRequest("a member joins with epoch 0 and its topics, and leaves with epoch -1")
    if sum(len(name) + 1 for name in member.topics or ()) > SUBSCRIPTION_CHARACTERS_MAX:
        raise BadRequest(f"a member's topic names may have {SUBSCRIPTION_CHARACTERS_MAX:,} characters in all")
