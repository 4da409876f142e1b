"""The broker facade, shared by all gateways of a node."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from cluster.admission.limit_log import LimitLog
from cluster.auth.principal import Principal
from node.broker.access.control import AccessControl
from node.broker.access.permissions import PermissionAdmin
from node.broker.access.session import BrokerSession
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
from node.broker.publisher import Publisher
from node.broker.pubsub import PubSub
from node.broker.queue_admin import QueueAdmin
from node.broker.reader import Reader
from node.broker.receiver import Receiver
from node.broker.requests import spawn_request
from node.broker.resolver import NameResolver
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
from node.metadata.service import Metadata
from node.monitoring.status import StatusService
from node.replicas import Replicas
from node.routing.consumer_proxy import ConsumerRouter
from node.routing.partitioner import Partitioner
from node.routing.publish_forwarder import PublishForwarder
from node.routing.rpc_client import RpcClient
from plait.wire.batch import BatchLimits
from replication.runtime.environment import Tasks
from replication.runtime.promise import Promise

T = TypeVar("T")


class Broker:
    """The broker's operations, grouped by responsibility.

    Any task of the node may call them. Requests are routed to the leader, on this node or another. They return
    promises, which reject with PlaitError. They check no permissions: a gateway serves clients through `session`.
    """

    def __init__(
        self,
        metadata: Metadata,
        resolver: NameResolver,
        rpc: RpcClient,
        tasks: Tasks,
        replicas: Replicas,
        forwarder: PublishForwarder,
        consumer_router: ConsumerRouter,
        attachments: Attachments,
        exclusives: ExclusiveQueues,
        replies: DirectReplies,
        status: StatusService,
        limits: BatchLimits,
        topology: Topology,
        limits_reached: LimitLog,
    ) -> None:
        clock, partitioner = consumer_router.clock, Partitioner(metadata.node_id)
        visibility = CatalogueVisibility(metadata, tasks, forwarder.peers)
        self.limits = limits
        self.cluster_id = metadata.cluster_id
        self.node_id = metadata.node_id
        self.incarnation = metadata.incarnation
        self.tasks = tasks
        self.pressure = forwarder.pressure
        self._metadata = metadata
        self.access = AccessControl(metadata.catalogue, clock, lambda: self.auth.required, limits_reached)
        self.permissions = PermissionAdmin(metadata, tasks)
        self.exclusives = exclusives
        self.replies = replies
        self.topology = topology
        self.subscriptions = TopicSubscriptions(metadata, resolver, rpc, tasks, clock)
        self.overview = ClusterOverview(metadata, tasks, clock, forwarder.peers, replicas, rpc.leaders)
        self.admin = TopicAdmin(
            metadata,
            resolver,
            rpc,
            tasks,
            clock,
            replicas,
            partitioner,
            limits,
            self.subscriptions,
            visibility,
            self.overview,
        )
        self.declared = DeclaredQueues(metadata, rpc, tasks, clock, self.admin, exclusives)
        self.keys = KeyService(metadata, tasks, clock, self.admin, visibility, replicas.clock_status)
        self.strings = StringService(
            metadata,
            rpc,
            tasks,
            clock,
            replicas,
            self.keys,
            self.access.is_registered,
            forwarder.incarnation,
            limits.max_record_bytes,
        )
        self.backup = BackupEntries(metadata, resolver, rpc, tasks, clock, self.keys, self.strings)
        self.auth = Authenticator(metadata, tasks, clock)
        self.users = UserAdmin(metadata, tasks, clock)
        self.cluster = ClusterAdmin(metadata, tasks, status)
        self.queues = QueueAdmin(metadata, resolver, rpc, tasks)
        self.publisher = Publisher(metadata, resolver, rpc, tasks, replicas, forwarder, partitioner, limits)
        self.exchanges = ExchangeAdmin(metadata, tasks, visibility, exclusives)
        self.exchange_publisher = ExchangePublisher(metadata, tasks, forwarder, rpc, limits)
        self.pubsub = PubSub(metadata, tasks, forwarder.peers)
        self.reader = Reader(metadata, resolver, rpc)
        self.logs = TopicLogs(metadata, resolver, rpc, tasks, replicas)
        self.transfers = PartitionTransfers(metadata, resolver, rpc, tasks)
        self.streams = Streams(metadata, resolver, rpc, tasks, forwarder, limits)
        self.stream_groups = StreamGroupService(self.streams, forwarder.incarnation)
        self.consumers = ConsumerService(
            metadata, resolver, rpc, tasks, consumer_router, attachments, self.subscriptions, exclusives
        )
        self.receiver = Receiver(metadata, resolver, rpc, tasks, clock, self.consumers)
        self.offsets = CommittedOffsets(metadata, resolver, rpc, tasks)
        self.classic_groups = ClassicGroupService(metadata, rpc, tasks, replicas)
        self.kafka_groups = KafkaGroups(metadata, rpc, tasks)
        self.groups = ConsumerGroups(metadata, resolver, rpc, tasks)
        self.transactions = BrokerTransactions(metadata, resolver, rpc, tasks)
        self.producers = TransactionalProducers(metadata, resolver, replicas, self.transactions)

    def session(self, principal: Principal, namespace: str, *, qualified_names: bool = False) -> BrokerSession:
        """Open a client's session. Raises NameInvalid.

        With `qualified_names`, "shop.orders" in the default namespace means "orders" in the namespace "shop".
        """
        return BrokerSession(self, principal, namespace, qualified_names)

    def when_current(self, request: Callable[[], Promise[T]]) -> Promise[T]:
        """Call `request` once the local catalogue is up to date."""

        async def run() -> T:
            await self._metadata.read_barrier()
            return await request().wait()

        return spawn_request(self.tasks, "authorize", run())
