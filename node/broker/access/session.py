"""A client's only way to the broker.

The session has one attribute for each group of operations. All share one `Guard`, which checks the user's rights,
and those that move messages share one `Meter`, which applies quotas.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, cast

from cluster.auth.principal import Principal
from node.broker.access.backup import SessionBackup
from node.broker.access.cluster import SessionCluster, SessionIssuers, SessionPermissions, SessionUsers
from node.broker.access.consumer_groups import SessionGroups, SessionOffsets
from node.broker.access.declared_queues import SessionDeclaredQueues, SessionReplies
from node.broker.access.exchanges import SessionExchanges
from node.broker.access.fanouts import SessionFanouts
from node.broker.access.guard import Guard
from node.broker.access.jobs import SessionJobs
from node.broker.access.kafka.classic_groups import SessionClassicGroups
from node.broker.access.kafka.consumer_groups import SessionKafkaGroups
from node.broker.access.kafka.share_groups import SessionShareGroups
from node.broker.access.kafka.topic_logs import SessionLogs
from node.broker.access.kafka.transactional_producers import SessionProducers
from node.broker.access.lease_holders import LeaseHolders
from node.broker.access.messages import SessionConsumerService, SessionPublisher, SessionReader, SessionReceiver
from node.broker.access.meter import Meter
from node.broker.access.mirrors import SessionMirrors
from node.broker.access.offsets_topic import SessionOffsetsTopic
from node.broker.access.overview import SessionOverview
from node.broker.access.policies import SessionPolicies
from node.broker.access.previews import SessionPreviews
from node.broker.access.quotas import SessionQuotas
from node.broker.access.redis.keys import SessionKeys
from node.broker.access.redis.pubsub import SessionPubSub
from node.broker.access.redis.streams import SessionStreamAdmin, SessionStreamGroups, SessionStreams
from node.broker.access.topics import SessionAdmin, SessionQueues, SessionSubscriptions
from node.broker.access.topology import SessionTopology
from node.broker.access.transactions import SessionTransactions
from node.broker.access.virtual_hosts import SessionVhosts
from node.broker.facade import Broker
from node.broker.namespace import Namespace
from node.broker.overview.declarations import Declared
from node.broker.redis.batch import Batch
from node.broker.redis.stream_calls import StreamCalls
from plait.wire.errors import LimitReached
from replication.runtime.promise import Promise


class BrokerSession:
    """The operations of `Broker` for one principal in one namespace. Call `close` when the client leaves.

    Arguments and results name things as the client does, without the namespace's prefix. Error messages have the
    prefix, so pass them through `names.error`. A refused operation raises PermissionDenied, or rejects with it if
    the decision needs a lookup.
    """

    def __init__(
        self,
        broker: Broker,
        principal: Principal,
        namespace: str,
        *,
        qualified_names: bool = False,
        monitoring: bool = False,
    ) -> None:
        """Raises NameInvalid.

        With `qualified_names`, "shop.orders" in the default namespace means "orders" in the namespace "shop".
        With `monitoring`, a user who has RabbitMQ's "monitoring" tag sees more in lists.
        """
        self.limits = broker.limits
        self.limits_reached = broker.access.limits_reached
        self.cluster_id = broker.cluster_id
        self.names = Namespace(namespace, broker.access.is_registered, qualified_names, self.limits_reached)
        guard = Guard(broker.access, principal, self.names, monitoring)
        self._guard = guard
        self.audit = guard.log
        """Writes to the audit log, for a change that a gateway composes of ordinary operations."""
        new_meter = broker.new_meter or Meter  # a test broker has its own, which injects faults
        meter = cast(Meter, new_meter(broker, guard))
        self.meter = meter
        self.quotas = SessionQuotas(broker, guard)
        self.admin = SessionAdmin(broker, guard)
        self.backup = SessionBackup(broker, guard)
        self.mirrors = SessionMirrors(broker, guard)
        self.topology = SessionTopology(broker, guard)
        self.cluster = SessionCluster(broker, guard)
        self.overview = SessionOverview(broker, guard)
        self.permissions = SessionPermissions(broker, guard)
        self.vhosts = SessionVhosts(broker, guard)
        self.previews = SessionPreviews(broker, guard)
        self.issuers = SessionIssuers(broker, guard)
        self.users = SessionUsers(broker, guard)
        self.queues = SessionQueues(broker, guard)
        self.jobs = SessionJobs(broker, guard)
        self.declared = SessionDeclaredQueues(broker, guard, meter)
        self.keys = SessionKeys(broker, guard)
        self.replies = SessionReplies(broker, guard)
        self.subscriptions = SessionSubscriptions(broker, guard)
        self.publisher = SessionPublisher(broker, guard, meter)
        self.exchanges = SessionExchanges(broker, guard, meter)
        self.fanouts = SessionFanouts(broker, guard, meter, self.exchanges)
        self.policies = SessionPolicies(broker, guard, self.exchanges)
        self.pubsub = SessionPubSub(broker, guard, meter)
        self.reader = SessionReader(broker, guard, meter)
        self.logs = SessionLogs(broker, guard, meter)
        self.stream_calls = StreamCalls(broker.streams)
        self.new_batch = partial(Batch, broker.streams, broker.strings, self.keys.run)
        self.stream_groups = SessionStreamGroups(broker, guard, meter, self.stream_calls)
        self.streams = SessionStreams(broker, guard, meter, self.stream_calls)
        self.stream_admin = SessionStreamAdmin(broker, guard, meter, self.stream_calls)
        self.lease_holders = LeaseHolders()
        self.consumers = SessionConsumerService(broker, guard, meter, self.lease_holders)
        self.receiver = SessionReceiver(broker, guard, meter, self.lease_holders)
        self.offsets = SessionOffsets(broker, guard)
        self.classic_groups = SessionClassicGroups(broker, guard)
        self.kafka_groups = SessionKafkaGroups(broker, guard)
        self.offsets_topic = SessionOffsetsTopic(broker, guard)
        self.share_groups = SessionShareGroups(broker, guard)
        self.groups = SessionGroups(broker, guard)
        self.transactions = SessionTransactions(broker, guard)
        self.producers = SessionProducers(broker, guard)
        self._declarations = broker.overview.client_declarations
        self._control = broker.access
        # `listeners` is an ordered set of the callbacks that run when permissions change.
        self._control.listeners[self._guard.reconcile] = None

    def connect(
        self,
        slow_down: Callable[[int], None],
        abort: Callable[[], None],
        slow_reads: Callable[[int], None] | None = None,
    ) -> None:
        """Count the session as a connection, or close it and raise LimitReached.

        `slow_down` gets the milliseconds for which to start no publishes, because the client has exceeded a quota.
        `slow_reads` does the same for reads. `abort` drops the connection, for an injected fault.
        """
        try:
            self.meter.connect(slow_down, abort, slow_reads)
        except LimitReached:
            self.close()
            raise

    def note_declaration(
        self, name: str, subscription: str, settings: dict[str, Any], outcome: Promise[Any]
    ) -> None:
        """Let `plait apply` know which settings an SDK client relies on."""
        qualify = self.names.qualify
        self._declarations.note(self, qualify(name), qualify(subscription), settings, outcome)

    def note_declared_queue(self, name: str) -> None:
        """Record that this client relies on a queue, so that `plait apply` can warn before deleting the queue.

        After such a deletion, the client's publishes would be dropped without an error.
        """
        self._declarations.add(self, Declared(self.names.qualify(name), "", ()))  # no subscription, no settings

    def note_earlier_declaration(self, name: str, subscription: str, settings: list[str]) -> None:
        """Note what an SDK client declared before it reconnected. Raises PermissionDenied."""
        # `key` checks the right, and adds the namespace. `subscription` is "" for a queue or topic itself.
        key = self._guard.key("read" if subscription else "any", name)
        self._declarations.note_earlier(self, Declared(key, self.names.qualify(subscription), tuple(settings)))

    def close(self) -> None:
        self._declarations.forget(self)
        self.meter.close()
        self.pubsub.unsubscribe_all()
        self._control.listeners.pop(self._guard.reconcile, None)
