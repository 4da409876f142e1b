"""The unguarded parts of the broker that a session wraps."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeVar

from node.broker.access.control import AccessControl
from node.broker.access.permissions import PermissionAdmin
from node.broker.admin import TopicAdmin
from node.broker.backup import BackupEntries
from node.broker.classic_groups import ClassicGroupService
from node.broker.cluster_admin import ClusterAdmin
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
from node.broker.stream_groups import StreamGroupService
from node.broker.streams import Streams
from node.broker.strings import StringService
from node.broker.subscriptions import TopicSubscriptions
from node.broker.topic_logs import TopicLogs
from node.broker.topology import Topology
from node.broker.transactional_producers import TransactionalProducers
from node.broker.transactions import BrokerTransactions
from node.broker.users import UserAdmin
from plait.wire.batch import BatchLimits
from replication.runtime.environment import Tasks
from replication.runtime.promise import Promise

T = TypeVar("T")


class Services(Protocol):
    """Implemented by `Broker`, which creates the sessions."""

    limits: BatchLimits
    cluster_id: str
    tasks: Tasks
    access: AccessControl
    admin: TopicAdmin
    backup: BackupEntries
    classic_groups: ClassicGroupService
    cluster: ClusterAdmin
    consumers: ConsumerService
    declared: DeclaredQueues
    exclusives: ExclusiveQueues
    exchange_publisher: ExchangePublisher
    exchanges: ExchangeAdmin
    groups: ConsumerGroups
    kafka_groups: KafkaGroups
    keys: KeyService
    logs: TopicLogs
    offsets: CommittedOffsets
    overview: ClusterOverview
    permissions: PermissionAdmin
    producers: TransactionalProducers
    publisher: Publisher
    pubsub: PubSub
    queues: QueueAdmin
    reader: Reader
    receiver: Receiver
    replies: DirectReplies
    stream_groups: StreamGroupService
    streams: Streams
    strings: StringService
    subscriptions: TopicSubscriptions
    topology: Topology
    transactions: BrokerTransactions
    transfers: PartitionTransfers
    users: UserAdmin

    def when_current(self, request: Callable[[], Promise[T]]) -> Promise[T]: ...
