"""The broker facade and the types in its interface. Gateways import them from here."""

from cluster.model.topic_settings import LEASE_MS_MAX
from cluster.transactions.table import FENCED, Begun, Decision
from node.broker.consumer import Attachment
from node.broker.consumer_groups import GroupAssignment
from node.broker.consumers import ConsumerOptions
from node.broker.facade import Broker
from node.broker.results import (
    ClusterStatus,
    GroupInfo,
    GroupMember,
    GroupPartition,
    GroupSummary,
    GroupTopic,
    MessageTrace,
    NodeStatus,
    PartitionInfo,
    PeekedMessage,
    PeekPage,
    PendingPage,
    PendingRange,
    RedriveProgress,
    ReplicaLag,
    SettingInfo,
    SubscriptionInfo,
    TopicInfo,
    TopicPartition,
    TraceEvent,
    TransactionInfo,
)
from node.broker.transactions import TransactionKey
from node.coordinator.seek_watchers import Position
from node.delivery.subscription import Settled
from node.partition.browse import Held, Traced
from node.partition.browse_cursor import Sought
from node.partition.fetch import Fetched, Located
from node.partition.publish import Published
from node.state.redrive import ANY_NUMBER, Order

__all__ = [
    "ANY_NUMBER",
    "FENCED",
    "LEASE_MS_MAX",
    "Attachment",
    "Begun",
    "Broker",
    "ClusterStatus",
    "ConsumerOptions",
    "Decision",
    "Fetched",
    "GroupAssignment",
    "GroupInfo",
    "GroupMember",
    "GroupPartition",
    "GroupSummary",
    "GroupTopic",
    "Held",
    "Located",
    "MessageTrace",
    "NodeStatus",
    "Order",
    "PartitionInfo",
    "PeekPage",
    "PeekedMessage",
    "PendingPage",
    "PendingRange",
    "Position",
    "Published",
    "RedriveProgress",
    "ReplicaLag",
    "SettingInfo",
    "Settled",
    "Sought",
    "SubscriptionInfo",
    "TopicInfo",
    "TopicPartition",
    "TraceEvent",
    "Traced",
    "TransactionInfo",
    "TransactionKey",
]
