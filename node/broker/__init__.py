"""The broker facade and the types in its interface. Gateways import them from here.

A gateway (Kafka, AMQP, Redis and so on) logs a client in through `auth`, and opens a `BrokerSession` for it
(`access`). The session resolves names, checks rights and applies quotas. It then calls a service of the `Broker`
(`facade`), which changes the cluster's metadata, or sends a request to a partition's leader. Begin with
`access/session.py` and `facade.py`.
"""

from cluster.auth.principal import ANONYMOUS
from cluster.model.redis_key_commands import ChangeKeys, Condition, Deadline
from cluster.model.topic_settings import LEASE_MS_MAX, PARTITIONS_MAX, REPLICAS_MAX, TopicSettings
from cluster.policies.policy import AppliedPolicies, Policy
from cluster.transactions.table import FENCED, Decision, ProducerEpoch
from node.broker.access.offsets_topic import OFFSETS_TOPIC
from node.broker.access.session import BrokerSession
from node.broker.access.topology import TopicView
from node.broker.admin.declared_queues import QueueStatus
from node.broker.auth.permissions import Grant
from node.broker.consume.attachment import Attachment
from node.broker.consume.consumer_groups import GroupAssignment
from node.broker.consume.consumers import ConsumerOptions
from node.broker.consume.receive_types import RECEIVE_RECORDS_MAX, ReceivedRecords, ReceiveOptions
from node.broker.exchanges.admin import BindingInfo, ExchangeInfo
from node.broker.facade import Broker
from node.broker.kafka.topic_logs import FetchOptions, PartitionFetch
from node.broker.redis.glob import compile_glob
from node.broker.redis.keys import KeyState
from node.broker.redis.pubsub import SubscriptionKind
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
from node.coordinator.kafka.offset_log import OffsetPage, OffsetRecord
from node.coordinator.kafka.tickets import NO_TICKET
from node.coordinator.offsets import RETENTION_MS as OFFSET_RETENTION_MS
from node.coordinator.seek_watchers import Position
from node.delivery.lease_owners import COUNTED_REQUEST
from node.delivery.subscription import Renewed, Settled
from node.dispatch.consumer import LeasedRun
from node.partition.browse.browser import PendingQuery, TraceQuery
from node.partition.browse.cursor import PeekQuery
from node.partition.dead_letters.redrive_mover import NO_QUEUE
from node.partition.jobs.reader import Wanted
from node.partition.mailbox import Published
from node.partition.reading.fetch import Fetched, Located
from node.routing.accumulator import is_buffer_full
from node.routing.failover import through_failover
from node.routing.fanout import is_queue_full
from node.routing.publish_forwarder import FlowControl
from node.state.redrive import NO_LIMIT, TARGET_DELETED, RedriveSpec, TaskRecord

__all__ = [
    "ANONYMOUS",
    "COUNTED_REQUEST",
    "FENCED",
    "LEASE_MS_MAX",
    "NO_LIMIT",
    "NO_QUEUE",
    "NO_TICKET",
    "OFFSETS_TOPIC",
    "OFFSET_RETENTION_MS",
    "PARTITIONS_MAX",
    "RECEIVE_RECORDS_MAX",
    "REPLICAS_MAX",
    "TARGET_DELETED",
    "AppliedPolicies",
    "Attachment",
    "BindingInfo",
    "Broker",
    "BrokerSession",
    "ChangeKeys",
    "ClusterStatus",
    "Condition",
    "ConsumerOptions",
    "Deadline",
    "Decision",
    "ExchangeInfo",
    "FetchOptions",
    "Fetched",
    "FlowControl",
    "Grant",
    "GroupAssignment",
    "GroupInfo",
    "GroupMember",
    "GroupPartition",
    "GroupSummary",
    "GroupTopic",
    "KeyState",
    "LeasedRun",
    "Located",
    "MessageTrace",
    "NodeStatus",
    "OffsetPage",
    "OffsetRecord",
    "PartitionFetch",
    "PartitionInfo",
    "PeekPage",
    "PeekQuery",
    "PeekedMessage",
    "PendingPage",
    "PendingQuery",
    "PendingRange",
    "Policy",
    "Position",
    "ProducerEpoch",
    "Published",
    "QueueStatus",
    "ReceiveOptions",
    "ReceivedRecords",
    "RedriveProgress",
    "RedriveSpec",
    "Renewed",
    "ReplicaLag",
    "SettingInfo",
    "Settled",
    "SubscriptionInfo",
    "SubscriptionKind",
    "TaskRecord",
    "TopicInfo",
    "TopicPartition",
    "TopicSettings",
    "TopicView",
    "TraceEvent",
    "TraceQuery",
    "TransactionInfo",
    "TransactionKey",
    "Wanted",
    "compile_glob",
    "is_buffer_full",
    "is_queue_full",
    "through_failover",
]
