"""A session's exchanges and bindings, with RabbitMQ's permission rules. `ExchangeAdmin` documents the changes.

Declaring or deleting an exchange needs configure permission on it, and publishing needs write. A binding needs
read on its source and write on its destination.

A *plan* has the destinations of a publish. It is authorized once, and cached until the catalogue changes. With
`local`, a method reads this node's copy of the catalogue without first letting it catch up.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from msgspec.structs import asdict, replace

from cluster.exchanges.table import ALTERNATE_ARGUMENTS, DEFAULT_EXCHANGE
from node.broker.access.guard import Guard
from node.broker.access.meter import Meter, MeteredService, message_bytes
from node.broker.access.origins import TRANSLATED_PROTOCOLS, require_origins
from node.broker.audit import AuditedRequest
from node.broker.auth.rights import Right
from node.broker.exchanges.admin import BindingInfo, ExchangeInfo, ListedExchange
from node.broker.exchanges.publisher import Destinations, Plan
from node.broker.exchanges.routing import existing, find_destinations, find_exchange
from node.broker.exchanges.temporary_queues import node_of_queue
from node.broker.exchanges.traffic import ExchangeCounts
from node.broker.facade import Broker
from node.records.origins import origins_in
from node.routing.publish_forwarder import FlowControl
from plait.wire.batch import packed_headers, read_headers
from plait.wire.batch.builder import Headers
from plait.wire.errors import NotFound, PermissionDenied, PlaitError
from plait.wire.names import ESCAPE
from replication.runtime.pacing import paced
from replication.runtime.promise import Promise, rejected, resolved, spawn

DEFAULT_EXCHANGE_ALIAS = "amq.default"
"""The name of the default exchange in permissions."""
PLANS_CACHED = 256
"""Maximum (exchange, routing key) pairs whose destinations a session caches."""


class SessionExchanges(MeteredService):
    def __init__(self, broker: Broker, guard: Guard, meter: Meter) -> None:
        super().__init__(broker, guard, meter)
        self._namespace = guard.names.name
        self._catalogue = guard.catalogue
        self._traffic = broker.overview.exchange_traffic
        self._checks_origins = bool(guard.user) and guard.who.protocol not in TRANSLATED_PROTOCOLS
        self._plans: dict[tuple[str, str], Plan] = {}
        self._plans_version = -1  # the catalogue version of the plans; a change of permissions also raises it

    def declare(self, exchange: ExchangeInfo) -> Promise[None]:
        self.require("configure", exchange.name)
        self._guard.require_vhost()
        # An alternate exchange gets the unroutable messages, so it needs the same rights as a binding.
        for alternate in map(exchange.arguments.get, ALTERNATE_ARGUMENTS):
            if alternate and isinstance(alternate, str):
                self.require("read", exchange.name)
                self.require("write", alternate)
        # Declaring an existing exchange changes nothing, so it is not audited.
        if find_exchange(self._catalogue, self._namespace, exchange.name) is not None:
            return self._broker.exchanges.declare(self._namespace, exchange)
        with self._guard.log(
            "create exchange", exchange.name, namespace=self._namespace, type=exchange.type
        ) as audited:
            return audited.follow(self._broker.exchanges.declare(self._namespace, exchange))

    def delete(self, name: str, if_unused: bool = False) -> Promise[None]:
        self.require("configure", name)
        with self._guard.log("delete exchange", name, namespace=self._namespace) as audited:
            return audited.follow(self._broker.exchanges.delete(self._namespace, name, if_unused))

    def bind(self, binding: BindingInfo, client: str = "") -> Promise[None]:
        binding = self.check_binding(binding)
        with self._log_binding("bind", binding) as audited:
            return audited.follow(self._broker.exchanges.bind(self._namespace, binding, client))

    def unbind(self, binding: BindingInfo, client: str = "") -> Promise[None]:
        binding = self.check_binding(binding)
        with self._log_binding("unbind", binding) as audited:
            return audited.follow(self._broker.exchanges.unbind(self._namespace, binding, client))

    def is_bound(self, binding: BindingInfo) -> bool:
        """Return whether this node's catalogue has a binding. Raises NameInvalid or BadRequest."""
        self.require("read", binding.source)
        key = self._guard.names.qualify(binding.destination) if binding.to == "queue" else binding.destination
        return self._broker.exchanges.is_bound(self._namespace, replace(binding, destination=key))

    def describe(self, name: str, *, local: bool = False) -> Promise[ExchangeInfo]:
        if not self.may_list(name):
            self._guard.refuse(f"read, write or configure permission on exchange {name!r:.300}")
        return self._broker.exchanges.describe(self._namespace, name, local)

    def names(self, *, local: bool = False) -> Promise[list[ExchangeInfo]]:
        """List the exchanges on which the user has any right."""
        self._guard.require_login()
        listed = self._broker.exchanges.names(self._namespace, local)
        return listed.map(lambda exchanges: [exchange for exchange in exchanges if self.may_list(exchange.name)])

    async def with_counts(self, namespaces: Sequence[str]) -> list[ListedExchange]:
        """List the exchanges of `namespaces` on which the user has any right, from this node's catalogue."""
        self._guard.require_login()
        clock = self._broker.overview.clock
        totals = await self._broker.overview.exchange_counts().wait()
        listed = []
        for namespace in namespaces:
            exchanges = await self._broker.exchanges.names(namespace, local=True).wait()
            async for exchange in paced(clock, exchanges):
                if not self._guard.may_list(self._key_in(namespace, exchange.name)):
                    continue
                row = ListedExchange(**asdict(exchange), namespace=namespace, published=None, routed=None)
                if totals is not None:
                    counts = totals.get((namespace, exchange.name), ExchangeCounts(namespace, exchange.name))
                    row = replace(row, published=counts.published, routed=counts.routed)
                listed.append(row)
        return listed

    def bindings(self, source: str, *, local: bool = False) -> Promise[list[BindingInfo]]:
        self.require("read", source)
        listed = self._broker.exchanges.bindings(self._namespace, source, local)

        async def localized() -> list[BindingInfo]:
            bindings = await listed.wait()
            return [self._localized(binding) async for binding in paced(self._broker.overview.clock, bindings)]

        return spawn(self._broker.tasks, "broker/localize bindings", localized())

    def find_bindings(self, source: str | None, to: str, destination: str | None) -> Iterator[BindingInfo]:
        """Yield bindings of the exchanges that the user may read, view or monitor, from this node's catalogue.

        None stands for any source or destination. `to` is the type of the destination.
        """
        guard = self._guard
        guard.require_login()
        key = guard.names.qualify(destination) if destination and to == "queue" else destination
        for binding in self._broker.exchanges.find_bindings(self._namespace, source, to, key):
            is_visible = (
                self.may_list(binding.source) if guard.monitors else self.may(binding.source, "read", "view")
            )
            if is_visible:
                yield self._localized(binding)

    def _localized(self, binding: BindingInfo) -> BindingInfo:
        if binding.to != "queue":
            return binding
        return replace(binding, destination=self._guard.names.unqualify(binding.destination))

    def publish(
        self,
        exchange: str,
        routing_key: str,
        value: bytes | None,
        headers: Headers | bytes,
        client: str,
        *,
        key: bytes | None = None,
        more_keys: Sequence[str] = (),
        flow: FlowControl | None = None,
    ) -> Promise[int]:
        """Route a message. Resolve to the number of copies once all are committed, or to 0 if it is unroutable.

        - `headers` are pairs, or else the result of `packed_headers`, which is faster.
        - Messages of one `client` keep their order, and are stored even if it disconnects.
        - `key` is the message's own key, as in Kafka. `more_keys` are more routing keys (CC and BCC).
        - With `flow`, each copy waits for its own destination through any overload or failover.

        Never raises. If nothing was stored, it rejects with NotFound for a missing exchange, PermissionDenied
        (also for an internal exchange), RecordTooLarge, BadRequest or BatchInvalid. If only some copies were
        stored, it rejects with OutcomeUnknown.
        """
        publisher = self._broker.exchange_publisher
        try:
            if self._checks_origins:
                self.authorize(exchange, routing_key)  # before the headers are parsed
                self._require_origins(exchange, headers)
            plan = self._plans.get((exchange, routing_key))
            if plan is None or more_keys or self._plans_version != self._catalogue.version:
                plan = self._plan(exchange, routing_key, more_keys, headers)
            # A client in `held` has earlier messages that wait for the catalogue. This one must not overtake them.
            if plan is not None and client not in publisher.held:
                # A message may look unroutable only because this node has not seen a new binding yet.
                # Such a message is routed again below, unless this node's catalogue is known to be current.
                is_route_final = plan.targets or not publisher.may_be_behind()
                if is_route_final:
                    self._traffic.count(self._namespace, exchange, len(plan.targets))
                    if self._meter.is_active:
                        return self._store_within_quotas(plan, value, key, headers, client, flow)
                    return publisher.publish(plan, value, key, headers, client, flow)
        except PlaitError as error:
            return rejected(error)
        # Route the message again once this node's catalogue has caught up.
        retry = partial(self._publish_now, exchange, routing_key, value, headers, client, key, more_keys, flow)
        return publisher.when_current(client, len(value or b"") + len(headers), retry, flow)

    def _require_origins(self, exchange: str, headers: Headers | bytes) -> None:
        pairs = read_headers(headers if isinstance(headers, bytes) else packed_headers(headers))
        # Routing replaces the header that names the exchange.
        origins = (origin for origin in origins_in(pairs) if origin.kind != "exchange")
        require_origins(self._guard, self._key(exchange), origins)

    def is_known(self, exchange: str, routing_key: str = "") -> bool:
        """Return whether this node's catalogue has the exchange. If not, `publish` first lets it catch up."""
        if not exchange or self._has_plan(exchange, routing_key):
            return True
        return find_exchange(self._catalogue, self._namespace, exchange) is not None

    def _has_plan(self, exchange: str, routing_key: str) -> bool:
        return (exchange, routing_key) in self._plans and self._plans_version == self._catalogue.version

    def authorize(self, exchange: str, routing_key: str) -> None:
        """Raise PermissionDenied if `publish` would."""
        if self._has_plan(exchange, routing_key):
            return
        if exchange == DEFAULT_EXCHANGE:
            self._default_destination(routing_key)
        else:
            self._authorize_named(exchange)

    def _authorize_named(self, exchange: str) -> None:
        self.require("write", exchange)
        declared = find_exchange(self._catalogue, self._namespace, exchange)
        if declared is not None and declared.internal:
            raise PermissionDenied(
                f"exchange {exchange!r} is internal; nothing was stored: publish to one that routes to it",
                internal=True,
            )

    def _publish_now(
        self,
        exchange: str,
        routing_key: str,
        value: bytes | None,
        headers: Headers | bytes,
        client: str,
        key: bytes | None,
        more_keys: Sequence[str],
        flow: FlowControl | None,
    ) -> Promise[int]:
        try:
            plan = self._plan(exchange, routing_key, more_keys, headers, is_current=True)
            if plan is None:
                return resolved(0)
            self._traffic.count(self._namespace, exchange, len(plan.targets))
            store = self._store_within_quotas if self._meter.is_active else self._broker.exchange_publisher.publish
            return store(plan, value, key, headers, client, flow)
        except PlaitError as error:
            return rejected(error)

    def _store_within_quotas(
        self,
        plan: Plan,
        value: bytes | None,
        key: bytes | None,
        headers: Headers | bytes,
        client: str,
        flow: FlowControl | None,
    ) -> Promise[int]:
        publish = self._broker.exchange_publisher.publish
        size_bytes = message_bytes(value, key, headers)
        return self._meter.route(
            plan, size_bytes, lambda allowed_plan: publish(allowed_plan, value, key, headers, client, flow)
        )

    def _plan(
        self,
        exchange: str,
        routing_key: str,
        more_keys: Sequence[str],
        headers: Headers | bytes,
        is_current: bool = False,
    ) -> Plan | None:
        """Authorize and route. Return None if a name is unknown and the local catalogue may be behind."""
        routing_keys = [routing_key, *more_keys]
        if exchange == DEFAULT_EXCHANGE:
            # The default exchange routes to the queues that the routing keys name.
            keys = {self._default_destination(name): None for name in routing_keys}  # an ordered set
            # A temporary queue has its node's id in its name, and exists only on that node at first. While the
            # catalogue lacks it, it is "deferred" and not unknown.
            deferred = [key for key in keys if node_of_queue(key) and self._catalogue.topic(key) is None]
            destinations = Destinations(existing(self._catalogue, list(keys)), deferred=deferred)
            has_unknown_queue = len(destinations.topics) + len(deferred) < len(keys)
            if has_unknown_queue and not is_current:
                return None
        else:
            routed = self._route(exchange, routing_keys, headers)
            if routed is None:
                if is_current:
                    raise NotFound(f"there is no exchange {exchange!r:.300}; nothing was stored: declare it first")
                return None
            destinations = routed
        if self._guard.checks_routes:  # an ACL may deny the user one of the destinations
            self._guard.check_routed(destinations.topics)
        # The message records its routing key in a header, unless that key is just its queue's name.
        recorded_key = routing_key if exchange or more_keys else None
        plan = self._broker.exchange_publisher.plan(destinations, exchange, recorded_key)
        # Cache the plan only if it holds for every message with this exchange and routing key.
        depends_on_message = more_keys or destinations.reads_headers
        lacks_queue = exchange == DEFAULT_EXCHANGE and not destinations.topics
        if not depends_on_message and not lacks_queue:
            if self._plans_version != self._catalogue.version or len(self._plans) >= PLANS_CACHED:
                self._plans = {}
                self._plans_version = self._catalogue.version
            self._plans[exchange, routing_key] = plan
        return plan

    def _route(self, exchange: str, routing_keys: Sequence[str], headers: Headers | bytes) -> Destinations | None:
        """Return None if the exchange is unknown. Headers are decoded only if a headers exchange is reached."""
        self._authorize_named(exchange)
        route = partial(find_destinations, self._catalogue, self._namespace, exchange, routing_keys)
        destinations = route({})  # first try without the headers
        if destinations is not None and destinations.reads_headers:
            pairs = read_headers(headers) if isinstance(headers, bytes) else headers
            return route({name: None if value is None else bytes(value) for name, value in pairs})
        return destinations

    def _default_destination(self, name: str) -> str:
        """Return the key of a queue that the user may write to through the default exchange."""
        guard = self._guard
        key = guard.names.qualify(name)
        namespace, _ = guard.names.owner(key)
        if namespace == self._namespace and self.may(DEFAULT_EXCHANGE, "write"):
            # That right covers every queue of the namespace, unless an ACL denies it.
            if guard.checks_routes:
                guard.check_acl("topic", "write", key)
        else:
            guard.require("write", key)
        return key

    def check_binding(self, binding: BindingInfo) -> BindingInfo:
        """Authorize a bind or unbind. Return the binding, with a destination queue's name replaced by its key."""
        self.require("read", binding.source)
        if binding.to == "queue":
            binding = replace(binding, destination=self._guard.key("write", binding.destination))
        else:
            self.require("write", binding.destination)
        return binding

    def _log_binding(self, action: str, binding: BindingInfo) -> AuditedRequest:
        is_routine = binding.to == "queue" and self._guard.is_temporary(binding.destination)
        return self._guard.log(
            action,
            binding.source,
            namespace=self._namespace,
            destination=binding.destination,
            routing_key=binding.routing_key,
            routine=is_routine,
        )

    def require(self, right: Right, exchange: str) -> None:
        if not self.may(exchange, right):
            self._guard.refuse(f"{right} permission on exchange {exchange or DEFAULT_EXCHANGE_ALIAS!r:.300}")

    def may(self, exchange: str, *rights: Right) -> bool:
        return self._guard.is_granted(self._key(exchange), *rights)

    def may_list(self, exchange: str) -> bool:
        return self._guard.may_list(self._key(exchange))

    def _key(self, exchange: str) -> str:
        """Return the key by which rights on an exchange are checked.

        An exchange always belongs to the session's namespace. In the default namespace, a name such as
        "shop.events" is therefore escaped, or it would be read as "events" in the namespace "shop".
        """
        names = self._guard.names
        key = names.prefix + (exchange or DEFAULT_EXCHANGE_ALIAS)
        # `owner` splits a key into its namespace and its name there.
        if not names.prefix and names.owner(key) != ("", key):
            key = ESCAPE + key
        return key

    def _key_in(self, namespace: str, exchange: str) -> str:
        """Like `_key`, in the session's own namespace or in another registered one."""
        if namespace == self._namespace:
            return self._key(exchange)
        assert namespace, "only a session of the default namespace lists other namespaces"
        return f"{namespace}.{exchange or DEFAULT_EXCHANGE_ALIAS}"
