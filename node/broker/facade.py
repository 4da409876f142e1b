"""The broker facade, shared by all gateways of a node."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from cluster.admission.limit_log import LimitLog
from node.broker.access_control import AccessControl
from node.broker.admin import TopicAdmin
from node.broker.auth import Authenticator
from node.broker.backup import BackupEntries
from node.broker.classic_groups import ClassicGroupService
from node.broker.cluster_admin import ClusterAdmin
from node.broker.consumer import Attachments
from node.broker.consumer_groups import ConsumerGroups
from node.broker.consumers import ConsumerService
from node.broker.declared_queues import DeclaredQueues
from node.broker.direct_replies import DirectReplies
from node.broker.exchange_publisher import ExchangePublisher
from node.broker.exchanges import ExchangeAdmin
from node.broker.exclusive_queues import ExclusiveQueues
from node.broker.kafka_groups import KafkaGroups
from node.broker.keys import KeyService
from node.broker.offsets import CommittedOffsets
from node.broker.overview import ClusterOverview
from node.broker.partition_transfer import PartitionTransfers
from node.broker.permissions import PermissionAdmin
from node.broker.publisher import Publisher
from node.broker.pubsub import PubSub
from node.broker.queue_admin import QueueAdmin
from node.broker.reader import Reader
from node.broker.receiver import Receiver
from node.broker.service import BrokerContext
from node.broker.stream_groups import StreamGroupService
from node.broker.streams import Streams
from node.broker.strings import StringService
from node.broker.subscriptions import TopicSubscriptions
from node.broker.topic_logs import TopicLogs
from node.broker.topology import Topology
from node.broker.transactional_producers import TransactionalProducers
from node.broker.transactions import BrokerTransactions
from node.broker.users import UserAdmin
from node.broker.visibility import CatalogueVisibility
from node.monitoring.status import StatusService
from node.routing.consumer_proxy import ConsumerRouter
from node.routing.partitioner import Partitioner
from node.routing.publish_forwarder import PublishForwarder
from replication.runtime.promise import Promise, spawn

T = TypeVar("T")


class Broker:
    """The broker's operations, grouped by responsibility.

    Any task of the node may call them. Requests are routed to the leader, on this node or another. They return
    promises, which reject with PlaitError. They check no permissions: gateways use a `BrokerSession`.
    """

    def __init__(
        self,
        context: BrokerContext,
        forwarder: PublishForwarder,
        consumer_router: ConsumerRouter,
        attachments: Attachments,
        exclusives: ExclusiveQueues,
        status: StatusService,
        topology: Topology,
        limits_reached: LimitLog,
    ) -> None:
        metadata = self._metadata = context.metadata
        partitioner, visibility = Partitioner(metadata.node_id), CatalogueVisibility(context)
        self.limits = context.limits
        self.cluster_id = metadata.cluster_id
        self.node_id = metadata.node_id
        self.incarnation = metadata.incarnation
        self.tasks = context.tasks
        self.pressure = forwarder.pressure
        self.access = AccessControl(metadata.catalogue, context.clock, lambda: self.auth.required, limits_reached)
        self.permissions = PermissionAdmin(context)
        self.exclusives = exclusives
        self.replies = DirectReplies(context.peers, metadata.node_id)
        self.topology = topology
        self.subscriptions = TopicSubscriptions(context)
        self.overview = ClusterOverview(context)
        self.admin = TopicAdmin(context, partitioner, self.subscriptions, visibility, self.overview)
        self.declared = DeclaredQueues(context, self.admin, exclusives)
        self.keys = KeyService(context, self.admin, visibility)
        self.strings = StringService(context, self.keys, self.access.is_registered, forwarder.incarnation)
        self.backup = BackupEntries(context, self.keys, self.strings)
        self.auth = Authenticator(context)
        self.users = UserAdmin(context)
        self.cluster = ClusterAdmin(context, status)
        self.queues = QueueAdmin(context)
        self.publisher = Publisher(context, forwarder, partitioner)
        self.exchanges = ExchangeAdmin(context, visibility, exclusives)
        self.exchange_publisher = ExchangePublisher(context, forwarder)
        self.pubsub = PubSub(context)
        self.reader = Reader(context)
        self.logs = TopicLogs(context)
        self.transfers = PartitionTransfers(context)
        self.streams = Streams(context, forwarder)
        self.stream_groups = StreamGroupService(self.streams, forwarder.incarnation)
        self.consumers = ConsumerService(context, consumer_router, attachments, self.subscriptions, exclusives)
        self.receiver = Receiver(context, self.consumers)
        self.offsets = CommittedOffsets(context)
        self.classic_groups = ClassicGroupService(context)
        self.kafka_groups = KafkaGroups(context)
        self.groups = ConsumerGroups(context)
        self.transactions = BrokerTransactions(context)
        self.producers = TransactionalProducers(context, self.transactions)

    def when_current(self, request: Callable[[], Promise[T]]) -> Promise[T]:
        """Call `request` once the local catalogue is up to date."""

        async def run() -> T:
            await self._metadata.read_barrier()
            return await request().wait()

        return spawn(self.tasks, "broker/authorize", run())
