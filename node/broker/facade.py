"""The broker facade, shared by all gateways of a node."""

from __future__ import annotations

from node.broker.admin import TopicAdmin
from node.broker.cluster_admin import ClusterAdmin
from node.broker.consumer import Attachments
from node.broker.consumer_groups import ConsumerGroups
from node.broker.consumers import ConsumerService
from node.broker.exclusive_queues import Exclusives
from node.broker.offsets import CommittedOffsets
from node.broker.publisher import Publisher
from node.broker.queue_admin import Acting
from node.broker.reader import Reader
from node.broker.resolver import NameResolver
from node.broker.subscriptions import TopicSubscriptions
from node.broker.transactions import BrokerTransactions
from node.metadata.service import Metadata
from node.monitoring.status import Status
from node.replicas import Replicas
from node.routing.consumer_proxy import Attendance
from node.routing.partitioner import Router
from node.routing.publish_forwarder import Lanes
from node.routing.rpc_client import Routes
from plait.wire.batch import BatchLimits
from replication.runtime.environment import Tasks


class Broker:
    """The broker's operations, grouped by responsibility.

    Any task of the node may call them. Requests are routed to the leader, on this node or another. They return
    promises, which reject with PlaitError.
    """

    def __init__(
        self,
        metadata: Metadata,
        resolver: NameResolver,
        routes: Routes,
        tasks: Tasks,
        replicas: Replicas,
        lanes: Lanes,
        attendance: Attendance,
        attachments: Attachments,
        exclusives: Exclusives,
        status: Status,
        limits: BatchLimits,
    ) -> None:
        clock, router = attendance.clock, Router(metadata.node_id)
        self.limits = limits
        self.cluster_id = metadata.cluster_id
        self.node_id = metadata.node_id
        self.incarnation = metadata.incarnation
        self.exclusives = exclusives
        self.subscriptions = TopicSubscriptions(metadata, resolver, routes, tasks, clock)
        self.admin = TopicAdmin(
            metadata, resolver, routes, tasks, clock, replicas, router, limits, self.subscriptions
        )
        self.cluster = ClusterAdmin(metadata, tasks, status)
        self.queues = Acting(metadata, resolver, routes, tasks)
        self.publisher = Publisher(metadata, resolver, routes, tasks, replicas, lanes, router, limits)
        self.reader = Reader(metadata, resolver, routes)
        self.consumers = ConsumerService(
            metadata, resolver, routes, tasks, attendance, attachments, self.subscriptions, exclusives
        )
        self.offsets = CommittedOffsets(metadata, resolver, routes, tasks)
        self.groups = ConsumerGroups(metadata, resolver, routes, tasks)
        self.transactions = BrokerTransactions(metadata, resolver, routes, tasks)
