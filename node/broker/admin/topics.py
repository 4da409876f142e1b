"""Topic and queue administration: create, describe, resize, configure, list and delete.

A `Topic` is a topic or a queue, and its `groups` are its partitions' Raft groups. A `Stuck` is a reason why
messages are not being consumed. A field that is UNSET is left out of the response.

`Pacer.admit` and `paced` let other tasks run during long work. The inherited `_unavailable` lists the partitions
that a request may skip, because most of their voters are down.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Any

import trio
from msgspec import UNSET, convert, json
from msgspec.structs import replace

from cluster.catalogue.replica_plans import ReplicaPlans, describe_down
from cluster.catalogue.topics import Expected, Topic
from cluster.model.commands import ResizeTopic
from cluster.model.features import LEVEL_11
from cluster.model.topic_settings import QueueSettings
from cluster.placement.leaders import unknown_rack_warnings
from node.broker.admin import resize_hold
from node.broker.auto_delete.dead_letter_drain import DeadLetterDrain, Unmoved
from node.broker.consume.lag import LagService
from node.broker.consume.subscriptions import TopicSubscriptions
from node.broker.overview.collector import ClusterOverview
from node.broker.overview.stuck import MAY_DELAY, explain, explain_stats, with_purpose
from node.broker.quotas.admin import QuotaAdmin
from node.broker.results import Stuck, SubscriptionInfo, TopicInfo
from node.broker.service import BrokerContext, BrokerService, spawned
from node.metadata.visibility import CatalogueVisibility
from node.partition.describe import (
    PartitionStats,
    describe_subscriptions,
    describe_topic,
    empty_stats,
    partition_stats,
    unavailable_stats,
)
from node.partition.discard_log import check_dead_letter, missing_dead_letter, warn_dead_letter_sources
from node.routing.partitioner import Partitioner
from node.rpc.partition import DescribeRpc, IdempotentCommandRpc, SettingsBarrierRpc
from node.rpc.redis.stream_groups import GroupBacklogsRpc
from node.state.commands import usage
from node.state.machine import QUEUE_SUBSCRIPTION
from plait.wire.errors import (
    AlreadyExists,
    NotFound,
    OutcomeUnknown,
    PlaitError,
    SettingInvalid,
    Unavailable,
    WrongKind,
)
from plait.wire.tenants import SQS_FIFO_SUFFIX
from replication.runtime.pacing import Pacer, paced

LIST_WAIT_MS = 2_000
PAGE_PARTITIONS = 500
"""Partitions after which a page of a list ends. Each takes about 1 kB in the response."""

EXCLUSIVE_WAIT_MS = 1_000
"""How long `create` waits for another connection's exclusive queue of the same name to be deleted."""
EXCLUSIVE_RETRY_MS = 20
"""Interval between attempts to create a queue whose name an exclusive queue still holds."""


class TopicAdmin(BrokerService):
    """Manages topics and queues (`Broker.admin`)."""

    def __init__(
        self,
        context: BrokerContext,
        partitioner: Partitioner,
        shared: TopicSubscriptions,
        visibility: CatalogueVisibility,
        overview: ClusterOverview,
        quotas: QuotaAdmin,
    ) -> None:
        super().__init__(context)
        self._overview = overview
        self._quotas = quotas
        self._lag = LagService(context)
        self._drain = DeadLetterDrain(context)
        self._partitioner = partitioner
        self._shared = shared
        self._visibility = visibility
        self.is_redis_string: Callable[[str], Awaitable[bool]]
        """Set by the facade, because the service of the strings depends on this one."""

    @spawned("create")
    async def create(
        self, kind: str, name: str, settings: dict[str, Any], user: str = "", is_local: bool = False
    ) -> TopicInfo:
        """Create a topic or queue that `user` owns. Repeating the call is an error only if the settings differ.

        `is_local` asks for its leader to be on this host.
        """
        if not settings.get("exclusive"):
            # A connection may own a temporary queue of this name that is not in the catalogue yet. Create that
            # first, or this request would take the name from it.
            await self._metadata.create_deferred(name)
        was_known = self._catalogue.topic(name) is not None
        if not was_known and await self.is_redis_string(name):
            raise WrongKind(f"{name} is a Redis string; nothing was done: delete it, or choose another name")
        started_ms = self._clock.wall_ms()
        topic = await self._add_to_catalogue(kind, name, settings, user, is_local)
        # This node's copy of the catalogue may be behind, so an unknown topic need not be new. Check its time too.
        is_new = not was_known and topic.created_ms >= started_ms
        if self._catalogue.topic_by_id(topic.topic_id) is None:
            raise NotFound(f"{name} was deleted while it was being created; create it again")
        await self._replicas.wait_opened(topic)
        queue = topic.settings
        if isinstance(queue, QueueSettings):
            redeclares_auto_delete = queue.auto_delete and not is_new
            if redeclares_auto_delete or queue.expires_ms:  # a declaration counts as a use of the queue
                await self._touch(topic)
        dead_letter_fields = check_dead_letter(self._catalogue, settings.get("dead_letter"), name)
        info = convert(describe_topic(topic, await self._local_stats(topic)) | dead_letter_fields, TopicInfo)
        warnings = self._replica_warnings(topic) if settings.get("replicas") else []
        warnings += self._rack_warnings(topic)
        return replace(info, warnings=warnings or UNSET, unavailable=self._unavailable(topic) or UNSET)

    @spawned("describe")
    async def describe(self, name: str, local: bool = False, available: bool = False) -> TopicInfo:
        """Describe a topic or queue with stats from its leaders, or from this node if `local` is set.

        A partition without a leader fails the request. With `available`, it is listed with a `failure` instead.
        """
        is_local_copy_enough = local and self._metadata.is_known_to_exist(self._catalogue.topic(name))
        if not is_local_copy_enough:
            await self._metadata.read_barrier(name)
        topic = self._resolver.find(name)
        await self._replicas.open_idle([topic])
        stats = await self._local_stats(topic) if local else await self._leader_stats(topic, available)
        await Pacer(self._clock).admit(len(stats))
        dead_letter_fields = missing_dead_letter(self._catalogue, topic.settings)
        subscription = QUEUE_SUBSCRIPTION if topic.kind == "queue" else None
        stuck = [] if local else explain_stats(topic, stats, subscription, await self._quotas.reached(topic.name))
        stuck = await self._with_purpose(topic, stuck)
        await Pacer(self._clock).admit(len(stats))
        info = convert(describe_topic(topic, stats) | dead_letter_fields, TopicInfo)
        # With `available`, report the partitions that gave no stats. Otherwise report those known to be down.
        left_out = [number for number, partition in enumerate(stats) if partition.is_unavailable]
        unavailable = left_out if available else self._unavailable(topic)
        # A reader that starts at the end uses this time in place of the unavailable partitions' offsets.
        time_ms = self._clock.wall_ms() if unavailable else UNSET
        warnings = self._rack_warnings(topic) or UNSET
        # A partition's *home* is the host near its clients, or 0.
        homes = [self._catalogue.home_of(group) for group in topic.groups]
        if any(homes):
            info = replace(info, homes=homes)
        return replace(
            info, stuck=stuck or UNSET, unavailable=unavailable or UNSET, time_ms=time_ms, warnings=warnings
        )

    @spawned("resize")
    async def resize(self, name: str, partitions: int, replicas: int) -> TopicInfo:
        """Add partitions or change the replica count; 0 keeps a value. Replicas move in the background."""
        await self._metadata.read_barrier(name)
        topic = self._resolver.find(name)
        if partitions > len(topic.groups):
            topic = await self._add_partitions(topic, partitions, replicas)
        else:
            topic = await self._metadata.resize(name, partitions, replicas)
        if partitions:  # do not wait if only replicas change, since they may need a node that is down
            await self._replicas.wait_opened(topic)
        warnings = []
        if replicas:
            warnings = self._replica_warnings(topic) + self._deferral_warnings(topic)
        info = convert(describe_topic(topic, await self._local_stats(topic)), TopicInfo)
        return replace(info, warnings=warnings or UNSET)

    async def _add_partitions(self, topic: Topic, partitions: int, replicas: int) -> Topic:
        """Raises InUse if that would break a message group or deduplication."""
        # This raises for invalid values before anything is changed.
        self._catalogue.topic_table.check_resize(ResizeTopic(topic.name, partitions, replicas))
        if topic.kind == "queue":
            if topic.name.endswith(SQS_FIFO_SUFFIX):
                raise SettingInvalid(
                    f"{topic.name} is an SQS FIFO queue, whose sequence numbers would start again in new "
                    "partitions; nothing was changed: create another queue"
                )
            await self._metadata.require_level(LEVEL_11)
        needs_hold = self._catalogue.features >= LEVEL_11  # below it, a topic has no deduplication ids
        is_proposed = False
        try:
            if needs_hold:
                await resize_hold.hold(self._rpc, topic, partitions)
            if topic.kind == "topic":
                await self._shared.prepare_partitions(topic, partitions)
            is_proposed = True
            return await self._metadata.resize(topic.name, partitions, replicas)
        except PlaitError as error:
            may_take_effect = is_proposed and error.unknown
            if needs_hold and not may_take_effect:
                await resize_hold.release(self._rpc, topic, partitions)
            raise

    async def _check_no_dead_letters_return(self, name: str) -> None:
        """Without a target, an SQS queue takes its waiting dead letters back, after their groups have moved on."""
        queue = await self._resolver.find_or_refresh(name)
        if not queue.settings.rules.keeps_unmoved or queue.settings.dead_letter is None:
            return
        for group in queue.groups:
            stats = await self._rpc.call(group, DescribeRpc()).wait()
            if stats.pending_dead_letters(QUEUE_SUBSCRIPTION):
                raise SettingInvalid(
                    f"{name} has messages that wait for its dead-letter queue, and would return out of order; "
                    "nothing was changed: make room in that queue, or name another one"
                )

    @spawned("change")
    async def change(self, name: str, settings: dict[str, Any], expected: Expected | None = None) -> TopicInfo:
        """Change settings, and resolve once every available partition has applied them.

        Pausing a queue waits for the unavailable partitions too.

        Rejects with OutcomeUnknown if a partition does not confirm the change, and with InUse if the
        topic's protocol-specific attributes are not the `expected` ones, as after a concurrent change.
        """
        if name.endswith(SQS_FIFO_SUFFIX) and settings.get("dead_letter", "") is None:
            await self._check_no_dead_letters_return(name)
        topic = await self._metadata.change(name, settings, self._limits.max_record_bytes, expected)
        # A partition answers this request once it uses the settings of this version of the catalogue.
        barrier = SettingsBarrierRpc(self._catalogue.version)
        # Skip the unavailable partitions. If `settings` pause the queue, `_unavailable` lists none, so that the
        # pause reaches every partition.
        unavailable = self._unavailable(topic, settings)
        needed = sorted(set(range(len(topic.groups))).difference(unavailable))
        confirmations = {number: self._rpc.call(topic.groups[number], barrier) for number in needed}
        for number, pending in confirmations.items():
            try:
                await pending.wait()
            except NotFound:
                raise
            except PlaitError as error:
                raise OutcomeUnknown(
                    f"the settings of {name} are changed, but partition {number} has not confirmed it "
                    f"({error.code}) and may use the old ones for a while; repeat the request to be sure"
                ) from error
        dead_letter_fields = check_dead_letter(self._catalogue, settings.get("dead_letter"), name)
        info = convert(describe_topic(topic, await self._local_stats(topic)) | dead_letter_fields, TopicInfo)
        warnings = _overrides(topic, settings) + self._rack_warnings(topic)
        if unavailable:
            warnings.append(
                f"{len(unavailable)} of its partitions apply the change only once they have a leader again"
            )
        return replace(info, warnings=warnings or UNSET, unavailable=unavailable or UNSET)

    @spawned("delete")
    async def delete(self, name: str, topic_id: int = 0, unmoved: Unmoved = "refuse") -> None:
        """Delete a topic or queue and its messages. If `topic_id` is nonzero, delete it only if it has that id.

        Completes once every connected node knows, so that none acknowledges a later publish to the deleted topic.
        Rejects with InUse if dead letters cannot be moved first, unless `unmoved` allows their loss.
        """
        known = self._catalogue.topic(name)
        if known is not None and topic_id in (0, known.topic_id):
            await self._drain.before_deleting(known, unmoved)
        try:
            topic = await self._metadata.delete(name, topic_id)
        except NotFound:  # a concurrent request, or an earlier attempt, may have just deleted it
            await self._visibility.wait()
            raise
        self._partitioner.forget(topic.topic_id)
        warn_dead_letter_sources(self._catalogue, topic.name)
        await self._replicas.wait_closed(topic)
        await self._visibility.wait()

    @spawned("list")
    async def names(
        self, kind: str, after_id: int = -1, is_visible: Callable[[str], bool] = lambda name: True
    ) -> list[TopicInfo]:
        """List topics ("topic"), queues ("queue") or both (""), except internal ones.

        The list is linearizable. The stats may be stale: they come from this node's replicas, and otherwise
        from the leaders. With `after_id` -1, the list is complete. Otherwise it is one page, which starts after
        that topic id and has about PAGE_PARTITIONS partitions.
        """
        await self._metadata.read_barrier()
        described: list[TopicInfo] = []
        page = []
        partitions = 0
        await Pacer(self._clock).admit(self._catalogue.topic_count)
        later = [topic for topic in self._catalogue.topics() if topic.topic_id > after_id]
        async for topic in paced(self._clock, later):
            if not topic.internal and kind in ("", topic.kind) and is_visible(topic.name):
                page.append(topic)
                partitions += len(topic.groups)
                if partitions >= PAGE_PARTITIONS:
                    if after_id >= 0:  # the caller wants one page
                        break
                    # A complete list is also described one page at a time.
                    described += await self._describe_page(page)
                    page = []
                    partitions = 0
        return described + await self._describe_page(page)

    async def _describe_page(self, topics: list[Topic]) -> list[TopicInfo]:
        await self._replicas.open_idle(topics)
        remote = await self._remote_stats(topics)
        described = []
        pacer = Pacer(self._clock)
        for topic in topics:
            await pacer.admit(len(topic.groups))
            local_stats = await self._local_stats(topic)
            stats = [remote.get(group, local) for group, local in zip(topic.groups, local_stats, strict=True)]
            described.append(convert(describe_topic(topic, stats), TopicInfo))
        return described

    async def _remote_stats(self, topics: list[Topic]) -> dict[int, PartitionStats]:
        """Ask the leaders of the partitions without a replica here. Return the timely answers, by Raft group."""
        nodes_of = self._metadata.leader_hints.nodes_of
        pending = {}
        for topic in topics:
            for group in topic.groups:
                is_remote = self._replicas.partition_of(group) is None
                if is_remote and any(map(self._peers.is_up, nodes_of(group))):
                    pending[group] = self._rpc.call(group, DescribeRpc())
        with trio.move_on_after(LIST_WAIT_MS / 1_000):
            for promise in pending.values():
                with suppress(PlaitError):
                    await promise.wait()
        return {
            group: promise.result() for group, promise in pending.items() if promise.done and promise.error is None
        }

    @spawned("subscriptions")
    async def subscriptions(self, name: str, available: bool = False) -> list[SubscriptionInfo]:
        """List the subscriptions of a topic or queue, with lag or backlog from the leaders."""
        await self._metadata.read_barrier(name)
        topic = self._resolver.find(name)
        stats = await self._leader_stats(topic, available)
        stored = await self._committed_offsets(topic)
        shared = self._catalogue.subscriptions.of_topic(topic.topic_id)
        rows = describe_subscriptions(stats, stored, await self._lag.lags(topic, stored, stats), shared)
        for row in rows:
            if row["kind"] == "shared" and row["subscription"] in shared:
                row |= missing_dead_letter(self._catalogue, shared[row["subscription"]].settings)
        first_partition_failure = stats[0].partition["failure"]  # Redis groups are kept in that partition
        redis_groups = [] if first_partition_failure else await self._stream_groups(topic)
        has_lag = any(row.get("lag_records") for row in rows)
        stuck_by_group = await self._overview.unread(topic.name) if has_lag else {}
        described = []
        for info in [*convert(rows, list[SubscriptionInfo]), *redis_groups]:
            stuck = explain_stats(topic, stats, info.subscription if info.kind == "shared" else None)
            stuck = await self._with_purpose(topic, stuck)
            if info.kind == "stream" and info.lag_records:
                stuck += stuck_by_group.get(info.subscription, ())
            reasons = list(stuck)
            if info.stuck:
                reasons += info.stuck  # a Redis group comes with its own reasons
            described.append(replace(info, stuck=reasons or UNSET))
        return described

    async def _committed_offsets(self, topic: Topic) -> dict[str, dict[int, int]]:
        """Return the offsets of all consumer groups in a topic, by group and partition."""
        offsets = await self._offsets_in(topic)
        if topic.kind == "topic":  # a Kafka group has lag before its first commit
            offsets = {name: {} for name in await self._overview.groups_reading(topic.topic_id)} | offsets
        return offsets

    async def _with_purpose(self, topic: Topic, reasons: list[Stuck]) -> list[Stuck]:
        """Reword the reason "no_consumers" for a dead-letter or delay queue, which is not meant to have any."""
        if topic.kind != "queue" or all(reason.code != "no_consumers" for reason in reasons):
            return reasons
        purpose = (await self._overview.dead_letter_queues.codes()).get(topic.name, "")
        # A queue with a TTL and a dead-letter target (MAY_DELAY) may exist only to delay messages. But if any of
        # its messages were acked, it is a work queue, and does need consumers.
        acked = await self._overview.acked(topic.name) if purpose == MAY_DELAY else None
        return with_purpose(reasons, purpose, acked)

    async def _stream_groups(self, topic: Topic) -> list[SubscriptionInfo]:
        """List a topic's Redis consumer groups. Only a topic with one partition can be a Redis stream."""
        if topic.kind != "topic" or len(topic.groups) > 1:
            return []
        rows = await self._rpc.call(topic.groups[0], GroupBacklogsRpc()).wait()
        return [
            SubscriptionInfo(
                name.decode(errors="backslashreplace"),
                "redis",
                unread + pending,
                leased=pending,
                consumers=consumers,
                stuck=explain(codes),
            )
            for name, unread, pending, consumers, codes in rows
        ]

    def _replica_warnings(self, topic: Topic) -> list[str]:
        hosts = len(self._catalogue.hosts())
        factor = self._catalogue.replication_factor(topic.settings, hosts)
        if factor is not None and factor > hosts:
            return [f"only {hosts} of {factor} replicas are kept until more hosts join; a host's shards keep one"]
        if factor != 2:
            return []
        return ["with 2 replicas, a partition is unavailable while its voter is down; use 3 to survive that"]

    def _rack_warnings(self, topic: Topic) -> list[str]:
        rack = topic.settings.leader_rack
        if rack is None:
            return []
        unknown = unknown_rack_warnings(rack, self._catalogue.hosts())
        if unknown:
            return unknown
        nodes_of = self._metadata.leader_hints.nodes_of
        elsewhere = [group for group in topic.groups if rack not in map(self._catalogue.rack_of, nodes_of(group))]
        if elsewhere:
            return [
                f"leader_rack has no effect on {len(elsewhere)} of its partitions: none of their voters is there"
            ]
        return []

    def _deferral_warnings(self, topic: Topic) -> list[str]:
        """Warn if a new replication factor cannot take full effect while nodes are down."""
        catalogue = self._catalogue
        down = self._metadata.unreachable_nodes()
        plans = ReplicaPlans(catalogue, lambda node: node not in down)
        if not down:
            return []
        for group in topic.groups:
            assignment = catalogue.assignment(group)
            if assignment is None:
                continue
            # The change waits if too few nodes can take the replicas, if the plan depends on a node that is down,
            # or if the group has no majority to commit it.
            lacks_nodes = plans.lacks_replicas(group, assignment, plans.cluster.eligible.union(assignment.nodes))
            must_wait = lacks_nodes or plans.is_deferred(group, assignment)
            if must_wait or not plans.cluster.has_majority(assignment.placements):
                return [f"the change of replicas is deferred while {describe_down(down)}"]
        return []

    async def _add_to_catalogue(
        self, kind: str, name: str, settings: dict[str, Any], user: str, is_local: bool
    ) -> Topic:
        """Add the topic or queue to the catalogue.

        Retries briefly if another connection's exclusive queue has the name: a reconnecting client recreates its
        queues before the old ones are deleted.
        """
        clock = self._clock
        until_ns = clock.monotonic_ns() + EXCLUSIVE_WAIT_MS * 1_000_000
        while True:
            try:
                return await self._metadata.create(
                    kind, name, settings, self._limits.max_record_bytes, user, is_local
                )
            except AlreadyExists:
                existing = self._catalogue.topic(name)
                # The connection that holds the name, or None if the existing queue or topic is not exclusive.
                owner: str | None
                if existing is None:
                    owner = ""  # it has just been deleted; count that as another connection's, and so retry
                else:
                    owner = getattr(existing.settings, "exclusive", None)
                is_worth_retrying = owner is not None and owner != settings.get("exclusive")
                if not is_worth_retrying or clock.monotonic_ns() >= until_ns:
                    raise
            await clock.sleep_ms(EXCLUSIVE_RETRY_MS)

    async def _touch(self, topic: Topic) -> None:
        """Mark an auto-delete or expiring queue as used. Raises Unavailable if its deletion has begun."""
        if not await self._rpc.call(topic.groups[0], IdempotentCommandRpc(usage.touch())).wait():
            raise Unavailable(f"{topic.name} is being deleted because it was unused; try again")

    async def _leader_stats(self, topic: Topic, available: bool) -> list[PartitionStats]:
        """Read each partition's stats from its leader (linearizable)."""
        required_count = 0 if available else len(topic.groups)  # how many of the partitions must answer
        stats = await self._ask_available(topic, DescribeRpc(), required_count)
        return [stats.get(number) or unavailable_stats(number) for number in range(len(topic.groups))]

    async def _local_stats(self, topic: Topic) -> list[PartitionStats]:
        """Read each partition's stats from this node's replica, if there is one."""
        stats = []
        async for number, group in paced(self._clock, enumerate(topic.groups)):
            partition = self._replicas.partition_of(group)
            if partition is not None:
                stats.append(partition_stats(partition))
            else:
                stats.append(empty_stats(number, self._rpc.leaders.node(group)))
        return stats


def _overrides(topic: Topic, changed: Iterable[str]) -> list[str]:
    """Describe the changed settings that a policy keeps from taking effect."""
    sources = topic.overlay.sources if topic.overlay else {}
    warnings = []
    for name in changed:
        if name in sources and getattr(topic.settings, name) != getattr(topic.declared, name):
            value = json.encode(getattr(topic.settings, name)).decode()
            warnings.append(f"the new {name} has no effect, because {sources[name]} makes it {value}")
    return warnings
