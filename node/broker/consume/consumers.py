"""Attaches consumers to queues and shared subscriptions.

An `Attachment` has one `ConsumerProxy` for each partition.
"""

from __future__ import annotations

from msgspec import Struct

from cluster.catalogue.subscriptions import Subscription
from cluster.catalogue.topics import Topic
from cluster.model.features import LEVEL_11
from cluster.model.topic_settings import LEASE_MS_MAX, LEASE_MS_MIN, QueueSettings
from node.broker.auto_delete.exclusive_queues import ExclusiveQueues
from node.broker.consume.attachment import Attachment, Attachments
from node.broker.consume.subscriptions import TopicSubscriptions
from node.broker.service import BrokerContext, BrokerService
from node.delivery.lease_owners import NO_DEADLINE_MS, isolating_owner
from node.dispatch.consumer import UNRANKED, DispatchOptions
from node.routing.consumer_proxy import ConsumerProxy, ConsumerRouter, DeliveryReceiver
from node.state.machine import QUEUE_SUBSCRIPTION
from plait.wire.errors import BadRequest, InUse, PlaitError, SettingInvalid
from replication.runtime.promise import Promise, rejected

PREFETCH_RECORDS_MAX = 100_000
"""Maximum unacknowledged records per consumer."""


class ConsumerOptions(Struct, frozen=True):
    """Options that a gateway passes when it attaches a consumer."""

    prefetch: int
    """Maximum unacknowledged records, in all partitions together. With 0, only `claim` delivers records."""
    lease_ms: int
    """Lease duration, or 0 for the queue's default."""
    client: str
    priority: int = 0
    """A consumer gets messages only while all consumers of higher priority are at their prefetch limit."""
    exclusive: bool = False
    """Whether this must be the queue's only consumer."""
    hold: bool = False
    """Consume as in AMQP: leases have no deadline, and consumers take turns record by record."""
    isolates: bool = False
    """Whether the client runs suspects alone by itself, and marks them; see node/delivery/lease_owners.py."""


class ConsumerService(BrokerService):
    """Validates consumer options and creates attachments (`Broker.consumers`)."""

    def __init__(
        self,
        context: BrokerContext,
        consumer_router: ConsumerRouter,
        attachments: Attachments,
        shared: TopicSubscriptions,
        exclusives: ExclusiveQueues,
    ) -> None:
        super().__init__(context)
        self.router = consumer_router
        self._attachments = attachments
        self._shared = shared
        self._exclusives = exclusives
        self._consumer_number = 0

    def attach(
        self, name: str, subscription: str, options: ConsumerOptions, receiver: DeliveryReceiver
    ) -> Promise[Attachment]:
        """Attach a consumer to a queue (subscription "") or to a topic's shared subscription.

        `receiver` gets the leased records, across leader changes. Its `on_closed` is called if the broker ends the
        consumer because its source was deleted or stayed unavailable.
        """
        return self._resolver.retry_if_stale(lambda: self._attach(name, subscription, options, receiver))

    def _attach(
        self, name: str, subscription: str, options: ConsumerOptions, receiver: DeliveryReceiver
    ) -> Promise[Attachment]:
        try:
            topic, shared = self.find_source(name, subscription, options)
        except PlaitError as error:
            return rejected(error)
        prefetch = min(options.prefetch, PREFETCH_RECORDS_MAX)
        lease_ms = NO_DEADLINE_MS if options.hold else options.lease_ms
        # A consumer's rank is the time at which it attached. It is UNRANKED until the partition's leader sets it.
        dispatch_options = DispatchOptions(options.priority, UNRANKED, options.exclusive)

        def create_proxy(partition: int, group: int, share: int) -> ConsumerProxy:
            # `attachment` is assigned below, before it first calls this function.
            consumer_id = self._new_consumer_id()
            isolates = options.isolates and self._attachments.catalogue.features >= LEVEL_11
            return ConsumerProxy(
                self.router,
                group,
                isolating_owner(consumer_id) if isolates else consumer_id,
                subscription,
                share,
                lease_ms,
                receiver,
                partition,
                attachment.close,
                dispatch_options,
            )

        attachment = Attachment(
            self._rpc, self._attachments, topic.topic_id, subscription, prefetch, create_proxy, receiver.on_closed
        )
        if shared is not None:
            consumer_id = self._new_consumer_id()
            return self._spawn("attach", self._shared.attach(shared, attachment, consumer_id, topic.groups))
        return self._spawn("attach", attachment.attach(topic.groups))

    def find_source(
        self, name: str, subscription: str, options: ConsumerOptions
    ) -> tuple[Topic, Subscription | None]:
        """Look up a queue or shared subscription, and check that it allows such a consumer. Raises PlaitError."""
        _check_lease(options.lease_ms)
        wants_queue = subscription == QUEUE_SUBSCRIPTION
        topic = self._resolver.find(name, kind="queue" if wants_queue else "")  # "" accepts any kind
        shared = None if wants_queue else self._shared.find(topic, subscription)
        self._check_options(topic, options)
        return topic, shared

    def _check_options(self, topic: Topic, options: ConsumerOptions) -> None:
        """Raise PlaitError if the topic or queue does not allow a consumer with these options."""
        if isinstance(topic.settings, QueueSettings):
            # The setting `exclusive` is the id of the connection that owns the queue, or None.
            if topic.settings.exclusive not in (None, self._exclusives.owner_id(options.client)):
                raise InUse(
                    f"{topic.name} is an exclusive queue that belongs to another connection",
                    reason="exclusive_queue",
                )
        elif options.exclusive:
            raise BadRequest(f"{topic.name} is a topic; only a queue can have an exclusive consumer")

    def _new_consumer_id(self) -> str:
        self._consumer_number += 1
        return f"{self._metadata.node_id}.{self._metadata.incarnation}.{self._consumer_number}"


def _check_lease(lease_ms: int) -> None:
    if lease_ms and not LEASE_MS_MIN <= lease_ms <= LEASE_MS_MAX:
        raise SettingInvalid(
            f"a lease lasts from {LEASE_MS_MIN:,} to {LEASE_MS_MAX:,} ms, not {lease_ms:,}; nothing was done"
        )
