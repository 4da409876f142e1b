"""The broker facade, shared by all gateways of a node."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from cluster.admission.limit_log import LimitLog
from node.broker.admin.cluster import ClusterAdmin
from node.broker.admin.declared_queues import DeclaredQueues
from node.broker.admin.definitions import DefinitionAdmin
from node.broker.admin.losses import Losses
from node.broker.admin.policies import PolicyAdmin
from node.broker.admin.previews import Previews
from node.broker.admin.purge_and_redrive import QueueAdmin
from node.broker.admin.topics import TopicAdmin
from node.broker.admin.virtual_hosts import VhostAdmin
from node.broker.auth.access_control import AccessControl
from node.broker.auth.group_claims import GroupClaims
from node.broker.auth.issuers import IssuerService
from node.broker.auth.login import Authenticator
from node.broker.auth.permissions import PermissionAdmin
from node.broker.auth.users import UserAdmin
from node.broker.auto_delete.exclusive_queues import ExclusiveQueues
from node.broker.backup.cuts import Cuts
from node.broker.backup.entries import BackupEntries
from node.broker.backup.local_cuts import LocalCuts
from node.broker.backup.operations import BackupOperations
from node.broker.backup.partitions import PartitionTransfers
from node.broker.consume.attachment import Attachments
from node.broker.consume.consumer_groups import ConsumerGroups
from node.broker.consume.consumers import ConsumerService
from node.broker.consume.offsets import CommittedOffsets
from node.broker.consume.pending_starts import PendingStarts
from node.broker.consume.reader import Reader
from node.broker.consume.receiver import Receiver
from node.broker.consume.subscriptions import TopicSubscriptions
from node.broker.exchanges.admin import ExchangeAdmin
from node.broker.exchanges.direct_replies import DirectReplies
from node.broker.exchanges.publisher import ExchangePublisher
from node.broker.exchanges.temporary_queues import TemporaryQueues
from node.broker.jobs import JobService
from node.broker.kafka.classic_groups import ClassicGroupService
from node.broker.kafka.consumer_groups import KafkaGroups
from node.broker.kafka.share_groups import ShareGroups
from node.broker.kafka.topic_logs import TopicLogs
from node.broker.kafka.transactional_producers import TransactionalProducers
from node.broker.mirrors import MirrorOperations
from node.broker.overview.collector import ClusterOverview
from node.broker.publisher import Publisher
from node.broker.quotas.admin import QuotaAdmin
from node.broker.quotas.usage import QuotaUsage
from node.broker.redis.copies import CopyCounter
from node.broker.redis.keys import KeyService
from node.broker.redis.pubsub import PubSub
from node.broker.redis.stream_groups import StreamGroupService
from node.broker.redis.streams import Streams
from node.broker.redis.strings import StringService
from node.broker.service import BrokerContext
from node.broker.topology import Topology
from node.broker.transactions import BrokerTransactions
from node.metadata.siblings import Siblings
from node.routing.consumer_proxy import ConsumerRouter
from node.routing.partitioner import Partitioner
from node.routing.publish_forwarder import PublishForwarder
from replication.runtime.promise import Promise, spawn

T = TypeVar("T")


class Broker:
    """The broker's operations, grouped by responsibility.

    Any task of the node may call them. They go to the leader, on this node or another, and return promises, which
    reject with PlaitError. They check no permissions: gateways use a `BrokerSession`.
    """

    def __init__(
        self,
        context: BrokerContext,
        forwarder: PublishForwarder,
        consumer_router: ConsumerRouter,
        attachments: Attachments,
        exclusives: ExclusiveQueues,
        cluster: ClusterAdmin,
        topology: Topology,
        listener_hosts: Callable[[str], dict[int, tuple[str, int] | None]],
        siblings: Siblings,
        limits_reached: LimitLog,
    ) -> None:
        metadata = context.metadata
        self._metadata = metadata
        partitioner = Partitioner(metadata.node_id)
        visibility = metadata.visibility
        self.limits = context.limits
        self.cluster_id = metadata.cluster_id
        self.node_id = metadata.node_id
        self.incarnation = metadata.incarnation
        self.tasks = context.tasks
        self.pressure = forwarder.pressure
        # `self.auth` is created below and needs `self.access`, hence the lambda.
        self.access = AccessControl(
            metadata.catalogue, context.clock, lambda: self.auth.required, limits_reached, metadata.check_current
        )
        self.exclusives = exclusives
        self.replies = DirectReplies(context.peers, metadata.node_id, limits_reached)
        self.topology = topology
        self.listener_hosts = listener_hosts
        self.siblings = siblings
        self.subscriptions = TopicSubscriptions(context)
        self.overview = ClusterOverview(context, self.access.audit)
        self.usage = QuotaUsage(context, self.overview, limits_reached)
        self.usage.reconcile()  # applies the current quotas; the listener below repeats it after each change
        self.new_meter: Callable[..., object] | None = None
        """Replaces the `Meter` of new sessions, to inject faults."""
        self.access.listeners[self.usage.reconcile] = None  # an ordered set of callbacks
        self.quotas = QuotaAdmin(context, self.usage, visibility)
        self.admin = TopicAdmin(context, partitioner, self.subscriptions, visibility, self.overview, self.quotas)
        self.declared = DeclaredQueues(context, self.admin, exclusives)
        self.keys = KeyService(context, self.admin, visibility)
        self.strings = StringService(context, self.keys, self.access.is_registered, forwarder.incarnation)
        self.vhosts = VhostAdmin(context, visibility, self.declared, self.overview, self.strings.clear_namespace)
        self.permissions = PermissionAdmin(context, self.vhosts)
        self.previews = Previews(context)
        self.losses = Losses(context, self.previews)
        self.definitions = DefinitionAdmin(context, visibility)
        self.admin.is_redis_string = self.strings.would_be_replaced
        self.backup = BackupEntries(context, self.keys, self.strings)
        self.issuers = IssuerService(context)
        self.auth = Authenticator(context, self.issuers, self.access.audit)
        self.users = UserAdmin(context)
        self.cluster = cluster
        self.queues = QueueAdmin(context)
        self.publisher = Publisher(context, forwarder, partitioner)
        self.exchanges = ExchangeAdmin(context, visibility, exclusives)
        self.temporary = TemporaryQueues(context)
        self.exchange_publisher = ExchangePublisher(context, forwarder, self.temporary)
        self.policies = PolicyAdmin(context, visibility)
        self._add_log_services(context)
        self.transfers = PartitionTransfers(context)
        cuts = Cuts(context, LocalCuts(context, self.strings.key_of))
        self.archive = BackupOperations(context, cuts, self.backup, self.transfers, self.queues, visibility)
        self.mirrors = MirrorOperations(context, self.publisher, visibility, self.overview.gateways)
        self.consumers = ConsumerService(context, consumer_router, attachments, self.subscriptions, exclusives)
        self.receiver = Receiver(context, self.consumers, forwarder.scheduler)
        self._add_redis_services(context, forwarder)
        self._add_coordinated_services(context)

    def _add_log_services(self, context: BrokerContext) -> None:
        self.reader = Reader(context)
        self.jobs = JobService(context)
        self.pending_starts = PendingStarts(context)
        self.logs = TopicLogs(context)

    def _add_redis_services(self, context: BrokerContext, forwarder: PublishForwarder) -> None:
        self.pubsub = PubSub(context)
        self.copies = CopyCounter(context)
        self.streams = Streams(context, forwarder)
        self.stream_groups = StreamGroupService(self.streams)

    def _add_coordinated_services(self, context: BrokerContext) -> None:
        """Add the services for offsets, consumer groups and transactions."""
        self.offsets = CommittedOffsets(context)
        self.classic_groups = ClassicGroupService(context)
        self.kafka_groups = KafkaGroups(context)
        self.share_groups = ShareGroups(context, self.subscriptions)
        self.groups = ConsumerGroups(context)
        self.claims = GroupClaims(context, self.access, self.classic_groups, self.share_groups, self.stream_groups)
        self.transactions = BrokerTransactions(context)
        self.producers = TransactionalProducers(context, self.transactions)

    @property
    def has_archive(self) -> bool:
        return self._metadata.has_archive

    def when_current(self, request: Callable[[], Promise[T]]) -> Promise[T]:
        """Call `request` once this node's copy of the cluster's metadata is up to date."""

        async def run() -> T:
            await self._metadata.read_barrier()
            return await request().wait()

        return spawn(self.tasks, "broker/authorize", run())
