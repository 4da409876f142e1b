"""The broker as gateways see it: every call is answered by a promise, every error is a PlaitError.

    gateway ──> Broker ──publish──> the partition's lane ─┬─> its leader, on this node or another ──> answer
                       └─question─> routes ───────────────┘

Any number of gateways share one broker; each speaks its protocol and knows nothing of the others.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

import structlog

from cluster.catalogue.topics import Topic
from cluster.model.features import DEPTH_FEATURE, check_features
from cluster.model.names import check_subscription_name
from cluster.model.topic_settings import (
    LEASE_MS_MAX,
    LEASE_MS_MIN,
    QueueSettings,
    record_limit_bytes,
    settings_from,
)
from node.broker.consumer import Attachment, Attachments
from node.broker.consumer_groups import ConsumerGroups
from node.broker.exclusive_queues import Exclusives
from node.broker.queue_admin import Acting
from node.broker.subscriptions import SubscriptionMissing, TopicSubscriptions
from node.broker.transactions import BrokerTransactions
from node.coordinator.offsets import ANY_SEEK, known_seek
from node.coordinator.registry import coordinator_groups, coordinator_of
from node.dispatch.dispatcher import PLAIN_TERMS, UNPLACED, LeasedRun, Terms
from node.metadata.service import Metadata
from node.monitoring.status import Status
from node.partition.describe import Figures, describe_subscriptions, describe_topic, figures_of, figures_unknown
from node.partition.discard_log import check_dead_letter
from node.partition.fetch import Fetched, Located
from node.partition.publish import PUBLISH_WAIT_MS, Published
from node.records.entries import Command
from node.records.validation import Inspection, check_batch
from node.replicas import Replicas
from node.routing.consumer_proxy import Attendance, Attending
from node.routing.partitioner import Router
from node.routing.publish_forwarder import Lanes
from node.routing.rpc_client import Routes
from node.rpc.base import Question
from node.rpc.groups import CommitTo, PositionsOf
from node.rpc.partition import ApplyAgain, Describe, FetchFrom, Find, Heed
from node.state.dead_letter_outbox import OUTBOX_PRODUCERS
from node.state.machine import QUEUE_SUBSCRIPTION
from plait.wire.batch import BatchHeader, BatchLimits, read_header, validate
from plait.wire.errors import (
    AlreadyExists,
    BadRequest,
    BatchInvalid,
    InternalError,
    InUse,
    NotFound,
    OutcomeUnknown,
    PlaitError,
    SettingInvalid,
    Unavailable,
    WrongKind,
)
from replication.runtime.actor import Promise, rejected
from replication.runtime.environment import Buffer, Tasks

T = TypeVar("T")
PREFETCH_RECORDS_MAX = 100_000
"""Records that one consumer may hold unacknowledged."""
REDRIVE_WAIT_MS = 200
"""How long a batch that is taken back waits for room in its target; then others have their turn."""
OWNER_GONE_MS = 1_000
"""How long whoever makes a queue waits for one of that name to go that belongs to another connection."""
OWNER_LOOK_MS = 20
"""Time between two looks at that."""


class TopicMissing(NotFound):
    """This node's catalogue lacks the topic, queue or partition, possibly because it is behind."""


@dataclass(frozen=True, slots=True)
class ConsumerOptions:
    """How a consumer wants to be served."""

    prefetch: int
    """Records that it may hold unacknowledged, shared out over a queue's partitions; 0: those that it claims."""
    lease_ms: int
    """0: the queue's own."""
    client: str
    priority: int = 0
    """Those of a lower one get messages while all of the higher ones have as many as they may hold."""
    exclusive: bool = False
    """It wants to be the only consumer."""


class Broker:
    """The facade. One per node; all its methods may be called from any task of the node."""

    def __init__(
        self,
        metadata: Metadata,
        replicas: Replicas,
        routes: Routes,
        lanes: Lanes,
        attendance: Attendance,
        limits: BatchLimits,
        tasks: Tasks,
        exclusives: Exclusives,
    ) -> None:
        self.limits = limits
        self.cluster_id = metadata.cluster_id
        self.node_id = metadata.node_id
        self.incarnation = metadata.incarnation
        self._metadata = metadata
        self._replicas = replicas
        self._routes = routes
        self._lanes = lanes
        self._attendance = attendance
        self._router = Router(metadata.node_id)
        self._tasks = tasks
        self._inspection = Inspection(tasks)
        self._consumer_number = 0
        self._attachments = Attachments(metadata.catalogue)
        self.exclusives = exclusives
        """Whose queues go with their connections."""
        self.groups = ConsumerGroups(metadata, routes, self._soon)
        """Consumer groups."""
        self.shared = TopicSubscriptions(metadata, routes, attendance.clock, self._soon, tasks)
        """Shared subscriptions of topics."""
        self.transactions = BrokerTransactions(metadata, routes, self._soon)
        """Transactions."""
        self.acting = Acting(metadata, routes, self._soon)
        """What operators do with the messages of a queue."""
        self.status: Status | None = None
        """Who knows how the nodes are; None while this node is starting."""

    # administration

    def create(self, kind: str, name: str, settings: dict[str, Any]) -> Promise[dict[str, Any]]:
        """Create a topic or queue; its description. The same again is no error, other settings are."""
        return self._soon("create", self._create(kind, name, settings))

    def describe(self, name: str, known: bool = False) -> Promise[dict[str, Any]]:
        """What a topic or queue is, and how it is doing now; only whoever leads it can say so. `known`: as far as
        this node knows, without asking anybody."""
        return self._soon("describe", self._describe(name, known))

    def resize(self, name: str, partitions: int, replicas: int) -> Promise[dict[str, Any]]:
        """Give a topic or queue more partitions, or another number of replicas (0: as it is); its description.

        Replicas come and go in the background; nobody has to wait for them.
        """
        return self._soon("resize", self._resize(name, partitions, replicas))

    def change(self, name: str, settings: dict[str, Any]) -> Promise[dict[str, Any]]:
        """Give settings of a topic or queue other values while it serves; its description. They hold in all of its
        partitions when this is answered. Rejects with OutcomeUnknown where one of them does not confirm that."""
        return self._soon("change", self._change(name, settings))

    def change_node(self, node_id: int, state: str) -> Promise[None]:
        """Have a node serve ("active"), hand over what it has ("draining"), or go for good, too ("leaving")."""
        return self._soon("change node", self._change_node(node_id, state))

    def cluster_status(self) -> Promise[dict[str, Any]]:
        """How all nodes are, as far as they are heard (node/monitoring/status.py)."""
        if self.status is None:
            return rejected(Unavailable("this node is starting; nothing was asked; try again"))
        return self._soon("status", self.status.cluster())

    def cluster_settings(self) -> Promise[list[dict[str, Any]]]:
        """The settings of the whole cluster: name, value, default, unit, and what each does."""
        return self._soon("settings", self._cluster_settings())

    def change_cluster_settings(
        self, values: Mapping[str, Any], reset: Sequence[str]
    ) -> Promise[list[dict[str, Any]]]:
        """Give some of them other values, and those in `reset` their defaults; all of them as they are then.

        Rejects with SettingInvalid, having changed none.
        """
        return self._soon("change settings", self._change_cluster_settings(values, reset))

    def delete(self, name: str, topic_id: int = 0) -> Promise[None]:
        """Delete a topic or queue with everything in it; `topic_id`: only this one, 0: whichever has the name."""
        return self._soon("delete", self._delete(name, topic_id))

    def names(self, kind: str) -> Promise[list[dict[str, Any]]]:
        """Descriptions of all topics ("topic"), queues ("queue") or both (""); none of the broker's own.

        Which there are is certain; their figures are as this node knows them.
        """
        return self._soon("list", self._names(kind))

    def new_producer(self) -> Promise[tuple[int, int]]:
        """(producer id, epoch) of a new idempotent producer; ids are never used again."""
        return self._soon("producer", self._metadata.new_producer())

    def subscriptions(self, name: str) -> Promise[list[dict[str, Any]]]:
        """The subscriptions of a topic or queue, with their lag or backlog; only whoever leads it can say so."""
        return self._soon("subscriptions", self._subscriptions(name))

    # data

    def publish(
        self, name: str, partition: int, batch: Buffer, client: str, wait_ms: int = -1
    ) -> Promise[Published]:
        """Store one RecordBatch; partition -1 leaves the choice to the broker.

        Answered when a majority has it on disk. `client` is whose fair share it counts to; `wait_ms`
        how long it may wait for room (-1, and at most: PUBLISH_WAIT_MS), before it is refused.
        """
        wait_ms = min(wait_ms, PUBLISH_WAIT_MS) if wait_ms >= 0 else PUBLISH_WAIT_MS
        return self._certain(lambda: self._publish(name, partition, batch, client, wait_ms))

    def _publish(self, name: str, partition: int, batch: Buffer, client: str, wait_ms: int) -> Promise[Published]:
        try:
            topic = self._find(name)
            limits = self._batch_limits(topic)
            header = validate(batch, limits)
            if header.is_control or (header.is_transactional and header.producer_id < 0):
                raise BatchInvalid("the batch is a marker, or of nobody's transaction; it was not stored")
            if header.producer_id >= OUTBOX_PRODUCERS:
                raise BatchInvalid(
                    f"producer id {header.producer_id} was given to nobody; the batch was not stored"
                )
        except PlaitError as error:
            return rejected(error)
        check = partial(check_batch, batch, header, limits, self._metadata.catalogue.features)
        checked = self._inspection.look(client, len(batch), header.count, check)
        if checked.error is not None:
            return rejected(checked.error)
        if checked.done:
            return self._offer(topic, partition, batch, header, client, wait_ms)
        promise: Promise[Published] = Promise()

        def go_on(checked: Promise[BatchHeader]) -> None:
            if checked.error is not None:
                promise.reject(checked.error)
                return
            if promise.abandoned:  # its client may have sent it again by way of another node, and more behind it
                return
            published = self._offer(topic, partition, batch, header, client, wait_ms)
            published.then(promise.take)
            promise.when_abandoned(published.abandon)

        checked.then(go_on)
        promise.when_abandoned(checked.abandon)
        return promise

    def _offer(
        self, topic: Topic, partition: int, batch: Buffer, header: BatchHeader, client: str, wait_ms: int
    ) -> Promise[Published]:
        try:
            number = self._router.partition_of(topic, partition, header)
        except PlaitError as error:
            return rejected(error)
        return self._lanes.offer(topic.groups[number], f"{topic.name}/{number}", batch, header, client, wait_ms)

    def publish_dead_letters(self, name: str, group: int, batch: bytes) -> Promise[Published]:
        """Store what a group gives up, in the partition that is named ("orders/3"), or in the first one: that is
        the same however many there come to be, and what is sent again must meet what was sent before.

        With a group ("orders/3/17"): in that one, and in none that came later under the name. Whoever says so has
        batches for others, too, and waits for room no longer than REDRIVE_WAIT_MS."""
        name, *numbers = name.split("/")
        partition = int(numbers[0]) if numbers else 0
        try:
            target = self._group_of(name, partition, "")
            if numbers[1:] and int(numbers[1]) != target:
                raise NotFound(f"{name} was deleted and made anew; nothing was stored in the new one")
        except PlaitError as error:
            return rejected(error)
        client, wait_ms = f"dead-letters/{group}", REDRIVE_WAIT_MS if numbers[1:] else PUBLISH_WAIT_MS
        return self._lanes.offer(target, f"{name}/{partition}", batch, read_header(batch), client, wait_ms)

    def leader_elsewhere(self, name: str, partition: int) -> tuple[int, str]:
        """Another node that is known to lead a partition, and where clients reach it; else (0, "")."""
        topic = self._metadata.catalogue.topic(name)
        if topic is None or partition >= len(topic.groups) or self._replicas.leads(topic.groups[partition]):
            return 0, ""
        leader = self._routes.leaders.node(topic.groups[partition])
        node = self._metadata.catalogue.node(leader) if leader not in (0, self.node_id) else None
        return (leader, node.native) if node is not None and node.native else (0, "")

    def fetch(
        self, name: str, partition: int, offset: int, max_bytes: int, wait_ms: int, nearest: bool = False
    ) -> Promise[Fetched]:
        """Committed batches from `offset` on; waits up to `wait_ms` for the first.

        `nearest`: as far as this node's own replica knows, where it has one and that has the offset.
        """
        question = FetchFrom(offset, max_bytes, wait_ms)
        if nearest:
            return self._certain(lambda: self._fetch_nearest(name, partition, question))
        return self._certain(lambda: self._ask(name, partition, question, "topic"))

    def _fetch_nearest(self, name: str, partition: int, question: FetchFrom) -> Promise[Fetched]:
        try:
            group = self._group_of(name, partition, "topic")
        except PlaitError as error:
            return rejected(error)
        return self._routes.ask_nearest(group, question)

    def partition_count(self, topic_id: int) -> int:
        """Return the number of partitions in this node's catalogue; 0 if it does not have the topic."""
        topic = self._metadata.catalogue.topic_by_id(topic_id)
        return len(topic.groups) if topic is not None else 0

    def locate(self, name: str, partition: int, at: str | int) -> Promise[Located]:
        """The offset of "start", "end", or of the first record with at least that timestamp in ms."""

        return self._certain(lambda: self._ask(name, partition, Find(at)))

    def look(self, name: str, partition: int, question: Question[dict[str, Any]]) -> Promise[dict[str, Any]]:
        """Look at a queue's partition without changing anything (node/rpc/browse.py)."""
        return self._certain(lambda: self._ask(name, partition, question))

    def commit(
        self, subscription: str, name: str, positions: Sequence[tuple[int, int]], sought: int = ANY_SEEK
    ) -> Promise[None]:
        """Store a stream subscription's position, (partition, offset) each: the next record it wants.

        `sought`: the last seek that the reader has heard of; rejects with StaleGeneration if there was another.
        """
        return self._certain(lambda: self._commit(subscription, name, positions, sought))

    def _commit(
        self, subscription: str, name: str, positions: Sequence[tuple[int, int]], sought: int
    ) -> Promise[None]:
        try:
            check_subscription_name(subscription)
            topic = self._find(name, kind="topic")
            coordinator = coordinator_of(self._metadata.catalogue, subscription)
            for number, offset in positions:
                if not 0 <= number < len(topic.groups):
                    raise TopicMissing(f"{topic.name} has no partition {number}; no position was stored")
                if offset < 0:
                    raise NotFound(f"there is no offset {offset}; no position was stored")
            known = known_seek(sought, topic.topic_id, self._metadata.catalogue.features)
        except PlaitError as error:
            return rejected(error)
        return self._routes.ask(coordinator, CommitTo(subscription, topic.topic_id, positions, known))

    def committed(self, subscription: str, name: str) -> Promise[list[tuple[int, int]]]:
        """The stored position of a stream subscription in each partition that it has one in."""
        return self._soon("committed", self._committed(subscription, name))

    def attach(
        self,
        name: str,
        subscription: str,
        options: ConsumerOptions,
        deliver: Callable[[int, list[LeasedRun]], None],
        gone: Callable[[PlaitError], None],
    ) -> Promise[Attachment]:
        """Consume a queue (subscription "") or a topic's shared subscription: `deliver(partition, runs)` is called
        with what is leased.

        It goes on through changes of leaders. `gone(error)` is called when what it consumes is deleted, or nobody
        serves it for long; the attachment is then over.
        """
        return self._certain(lambda: self._attach(name, subscription, options, deliver, gone))

    def _attach(
        self,
        name: str,
        subscription: str,
        options: ConsumerOptions,
        deliver: Callable[[int, list[LeasedRun]], None],
        gone: Callable[[PlaitError], None],
    ) -> Promise[Attachment]:
        try:
            _check_lease(options.lease_ms)
            topic = self._find(name, kind="queue" if subscription == QUEUE_SUBSCRIPTION else "")
            shared = self.shared.find(topic, subscription) if subscription != QUEUE_SUBSCRIPTION else None
            self._check_terms(topic, options)
        except PlaitError as error:
            return rejected(error)
        prefetch = min(options.prefetch, PREFETCH_RECORDS_MAX)
        lease_ms, terms = options.lease_ms or topic.settings.lease_ms, PLAIN_TERMS
        if self._knows_depth:
            lease_ms, terms = options.lease_ms, Terms(options.priority, UNPLACED, options.exclusive)

        def consumer(number: int, group: int, count: int) -> Attending:
            return Attending(
                self._attendance,
                group,
                self._new_consumer_id(),
                subscription,
                max(1, prefetch // count) if prefetch else 0,
                lease_ms,
                partial(deliver, number),
                attachment.ended,
                terms,
            )

        attachment = Attachment(self._routes, self._attachments, topic.topic_id, subscription, consumer, gone)
        if shared is not None:
            own = self._new_consumer_id()
            return self._soon("attach", self.shared.attach(shared, attachment, own, topic.groups))
        return self._soon("attach", attachment.attach(topic.groups))

    def _check_terms(self, topic: Topic, options: ConsumerOptions) -> None:
        """Whether somebody may consume it like that. Raises PlaitError."""
        if options.priority or options.exclusive:
            check_features(DEPTH_FEATURE, self._metadata.catalogue.features)
        if isinstance(topic.settings, QueueSettings):
            if topic.settings.exclusive not in (None, self.exclusives.name_of(options.client)):
                raise InUse(
                    f"{topic.name} belongs to another connection, which alone consumes it; nothing was attached"
                )
        elif options.exclusive:
            raise BadRequest(f"{topic.name} is a topic: only a queue has an only consumer; nothing was attached")

    def catalogue_changed(self) -> None:
        """There may be more partitions: who consumes a queue consumes those, too. Or a subscription is gone."""
        self._attachments.look()

    def client_gone(self, client: str) -> None:
        """A connection has ended: what waits for it in any partition is dropped."""
        self._lanes.client_gone(client)

    # inside

    async def _create(self, kind: str, name: str, settings: dict[str, Any]) -> dict[str, Any]:
        topic = await self._make(kind, name, settings)
        if self._metadata.catalogue.topic_by_id(topic.topic_id) is None:
            raise NotFound(f"{name} was deleted at the same time; it is not there: create it again")
        await self._replicas.opened(topic)
        queue = topic.settings
        if isinstance(queue, QueueSettings) and (queue.auto_delete or queue.expires_ms is not None):
            await self._touch(topic)
        warning = check_dead_letter(self._metadata.catalogue, settings.get("dead_letter"), name)
        return describe_topic(topic, self._figures(topic)) | warning

    async def _make(self, kind: str, name: str, settings: dict[str, Any]) -> Topic:
        """Have it in the catalogue. A queue of that name that belongs to another connection may be about to go
        with it: whoever has lost its connection makes its queues again at once."""
        clock = self._attendance.clock
        until_ns = clock.monotonic_ns() + OWNER_GONE_MS * 1_000_000
        while True:
            try:
                return await self._metadata.create(kind, name, settings, self.limits.max_record_bytes)
            except AlreadyExists:
                there = self._metadata.catalogue.topic(name)
                owner = getattr(there.settings, "exclusive", None) if there is not None else ""
                if owner in (None, settings.get("exclusive")) or clock.monotonic_ns() >= until_ns:
                    raise
            await clock.sleep_until(clock.monotonic_ns() + OWNER_LOOK_MS * 1_000_000)

    async def _touch(self, topic: Topic) -> None:
        """A queue that goes when nobody uses it is used now. Raises Unavailable when that comes too late."""
        if not await self._routes.ask(topic.groups[0], ApplyAgain([Command.TOUCH])).wait():
            raise Unavailable(f"{topic.name} is being deleted, as nobody used it; nothing was done; try again")

    async def _resize(self, name: str, partitions: int, replicas: int) -> dict[str, Any]:
        await self._metadata.confirm()
        topic = self._find(name)
        if topic.kind == "topic" and partitions > len(topic.groups):
            settings_from("topic", {"partitions": partitions, **({"replicas": replicas} if replicas else {})})
            await self.shared.prepare_partitions(topic, partitions)
        topic = await self._metadata.resize(name, partitions, replicas)
        await self._replicas.opened(topic)
        return describe_topic(topic, self._figures(topic))

    async def _change(self, name: str, settings: dict[str, Any]) -> dict[str, Any]:
        topic = await self._metadata.change(name, settings, self.limits.max_record_bytes)
        heed = Heed(self._metadata.catalogue.version)
        for number, asked in enumerate([self._routes.ask(group, heed) for group in topic.groups]):
            try:
                await asked.wait()
            except NotFound:
                raise
            except PlaitError as error:
                raise OutcomeUnknown(
                    f"the settings of {name} are changed, but partition {number} has not confirmed it "
                    f"({error.code}) and may go by the former ones for a while; ask again to be sure"
                ) from error
        warning = check_dead_letter(self._metadata.catalogue, settings.get("dead_letter"), name)
        return describe_topic(topic, self._figures(topic)) | warning

    async def _cluster_settings(self) -> list[dict[str, Any]]:
        await self._metadata.confirm()
        return self._metadata.catalogue.shared_settings.describe()

    async def _change_cluster_settings(
        self, values: Mapping[str, Any], reset: Sequence[str]
    ) -> list[dict[str, Any]]:
        await self._metadata.change_settings(values, reset)
        return self._metadata.catalogue.shared_settings.describe()

    async def _change_node(self, node_id: int, state: str) -> None:
        await self._metadata.change_node(node_id, state)

    async def _delete(self, name: str, topic_id: int) -> None:
        topic = await self._metadata.delete(name, topic_id)
        self._router.forget(topic.topic_id)
        await self._replicas.closed(topic)

    async def _describe(self, name: str, known: bool) -> dict[str, Any]:
        await self._metadata.confirm()
        topic = self._find(name)
        return describe_topic(topic, self._figures(topic) if known else await self._asked_of_all(topic))

    async def _names(self, kind: str) -> list[dict[str, Any]]:
        await self._metadata.confirm()
        return [
            describe_topic(topic, self._figures(topic))
            for topic in self._metadata.catalogue.topics()
            if not topic.internal and kind in ("", topic.kind)
        ]

    async def _subscriptions(self, name: str) -> list[dict[str, Any]]:
        await self._metadata.confirm()
        topic = self._find(name)
        figures = await self._asked_of_all(topic)
        stored: dict[str, dict[int, int]] = {}
        question = PositionsOf("", topic.topic_id)
        for asked in [self._routes.ask(each, question) for each in coordinator_groups(self._metadata.catalogue)]:
            stored |= await asked.wait()
        shared = self._metadata.catalogue.subscriptions.of_topic(topic.topic_id)
        return describe_subscriptions(figures, stored, shared)

    async def _committed(self, subscription: str, name: str) -> list[tuple[int, int]]:
        check_subscription_name(subscription)
        try:
            topic = self._find(name, kind="topic")
        except TopicMissing:
            await self._metadata.confirm()
            topic = self._find(name, kind="topic")
        question = PositionsOf(subscription, topic.topic_id)
        coordinator = coordinator_of(self._metadata.catalogue, subscription)
        stored = await self._routes.ask(coordinator, question).wait()
        return list(stored[subscription].items())

    async def _asked_of_all(self, topic: Topic) -> list[Figures]:
        """Each partition's figures, from whoever leads it: they show everything that was committed before."""
        asked = [self._routes.ask(group, Describe()) for group in topic.groups]
        return [await each.wait() for each in asked]

    def _figures(self, topic: Topic) -> list[Figures]:
        """What this node knows of a topic's partitions, without asking anybody."""
        found = []
        for number, group in enumerate(topic.groups):
            partition = self._replicas.partition_of(group)
            if partition is not None:
                found.append(figures_of(partition))
            else:
                found.append(figures_unknown(number, self._routes.leaders.node(group)))
        return found

    def _certain(self, ask: Callable[[], Promise[T]]) -> Promise[T]:
        """Ask; where there seems to be no such topic, see to it that this node is not behind, and ask again."""
        promise = ask()
        if isinstance(promise.error, TopicMissing | SubscriptionMissing):
            return self._soon("look again", self._ask_again(ask))
        return promise

    async def _ask_again(self, ask: Callable[[], Promise[T]]) -> T:
        await self._metadata.confirm()
        return await ask().wait()

    def _find(self, name: str, kind: str = "") -> Topic:
        topic = self._metadata.resolve(name)
        if topic is None or topic.internal:
            raise TopicMissing(f"there is no topic or queue {name!r}; nothing was done: create it first")
        if kind and topic.kind != kind:
            raise WrongKind(f"{topic.name} is a {topic.kind}; this needs a {kind}; nothing was done")
        return topic

    def _ask(self, name: str, partition: int, question: Question[T], kind: str = "") -> Promise[T]:
        try:
            group = self._group_of(name, partition, kind)
        except PlaitError as error:
            return rejected(error)
        return self._routes.ask(group, question)

    def _group_of(self, name: str, partition: int, kind: str) -> int:
        topic = self._find(name, kind)
        count = len(topic.groups)
        if not 0 <= partition < count:
            # a reader with a pinned name may have learned of the partition from a node that is ahead of this one
            error = NotFound if name == topic.name else TopicMissing
            raise error(f"{topic.name} has the partitions 0 to {count - 1}, not {partition}; nothing was done")
        return topic.groups[partition]

    def _batch_limits(self, topic: Topic) -> BatchLimits:
        if topic.settings.max_record_bytes is None:
            return self.limits
        return BatchLimits(
            record_limit_bytes(topic.settings, self.limits.max_record_bytes), self.limits.max_batch_bytes
        )

    @property
    def _knows_depth(self) -> bool:
        """Whether all nodes know what queues have in depth."""
        return self._metadata.catalogue.features >= DEPTH_FEATURE

    def _new_consumer_id(self) -> str:
        self._consumer_number += 1
        return f"{self.node_id}.{self.incarnation}.{self._consumer_number}"

    def _soon(self, name: str, work: Awaitable[T]) -> Promise[T]:
        promise: Promise[T] = Promise()
        self._tasks.spawn(f"broker/{name}", _fulfil, promise, work)
        return promise


async def _fulfil(promise: Promise[T], work: Awaitable[T]) -> None:
    try:
        promise.resolve(await work)
    except PlaitError as error:
        promise.reject(error)
    except Exception as error:  # a defect in one request must not end the node, and its asker needs an answer
        structlog.get_logger("plait.node").error("request failed", exc_info=error)
        promise.reject(InternalError("the broker failed at this; its log says more; it may or may not be done"))


def _check_lease(lease_ms: int) -> None:
    if lease_ms and not LEASE_MS_MIN <= lease_ms <= LEASE_MS_MAX:
        raise SettingInvalid(
            f"a lease lasts from {LEASE_MS_MIN:,} to {LEASE_MS_MAX:,} ms, not {lease_ms:,}; nothing was attached"
        )
