"""A session's fanout exchanges with their attributes, for publishers that give each queue its own copy (SNS).

Lookups read this node's copy of the metadata. Call `topology.refresh` first where a stale answer would do harm.

An SNS topic is a fanout exchange, and an SNS subscription is a *plain* binding: one to a queue, without a routing
key or arguments. Publishing needs write permission on the exchange.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from cluster.catalogue.topics import Topic
from cluster.exchanges.table import Exchange
from node.broker.access.exchanges import SessionExchanges
from node.broker.access.guard import Guard
from node.broker.access.meter import Meter, MeteredService, message_bytes
from node.broker.auth.rights import Right
from node.broker.exchanges.routing import existing, find_destinations, find_exchange
from node.broker.facade import Broker
from node.rpc.queues import Originals
from plait.wire.batch.builder import Headers
from plait.wire.errors import NotFound
from plait.wire.native.requests.exchanges import PREDECLARED
from replication.runtime.promise import Promise

DEAD_LETTER = "dead_letter"
"""A binding's attribute that names a dead-letter queue, which gets the messages if the bound queue is missing."""


class Subscriber(NamedTuple):
    name: str
    """The client's name for the queue or topic."""
    topic: Topic
    attributes: Mapping[str, str]
    """The attributes of its binding."""


class Orphan(NamedTuple):
    """A binding whose queue was deleted."""

    name: str
    dead_letter: Topic | None
    attributes: Mapping[str, str]


class SessionFanouts(MeteredService):
    def __init__(self, broker: Broker, guard: Guard, meter: Meter, exchanges: SessionExchanges) -> None:
        super().__init__(broker, guard, meter)
        self._exchanges = exchanges
        self._namespace = guard.names.name
        self._definitions = guard.catalogue.definitions

    def configure(
        self, name: str, attributes: Mapping[str, str | None], *, queue: str = "", create: bool = False
    ) -> Promise[None]:
        """Set attributes of an exchange, or of its binding to `queue`. None removes an attribute.

        With `create`, create the exchange or binding with the attributes, and leave an existing one unchanged.
        """
        # As in AMQP, a binding needs read permission on the exchange and write permission on the queue.
        # `Guard.key` checks a permission, and returns the queue's name qualified with its namespace.
        self._exchanges.require("read" if queue else "configure", name)
        key = self._guard.key("write", queue) if queue else ""
        dead_letter = attributes.get(DEAD_LETTER)
        if dead_letter:
            attributes = {**attributes, DEAD_LETTER: self._guard.key("write", dead_letter)}
        with self._guard.log(
            "configure an SNS topic",
            name,
            namespace=self._namespace,
            queue=key,
            attributes=[*attributes],
            values=f"{attributes!s:.1000}",
        ) as audited:
            return audited.follow(
                self._broker.exchanges.configure_fanout(self._namespace, name, key, create, attributes)
            )

    async def names(self, rights: Sequence[Right] = ("any",)) -> list[str]:
        """List the fanout exchanges on which the user has any of `rights`, sorted."""
        self._guard.require_login()
        pacer = self._broker.topology.pacer()
        await pacer.admit(len(self._definitions.exchanges))
        exchanges = self._definitions.exchanges.all(self._definitions.vhosts.name_of(self._namespace))
        return [
            exchange.name
            async for exchange in pacer.each(exchanges)
            if _is_fanout(exchange) and self._exchanges.may(exchange.name, *rights)
        ]

    def attributes(self, name: str) -> Mapping[str, str]:
        """Return the attributes of an exchange. Raises NotFound."""
        # Attributes are keyed by (vhost, exchange, bound queue). The exchange's own have no queue.
        return self._definitions.exchanges.attributes.get((self._find(name).vhost, name, ""))

    def binding_count(self, name: str) -> int:
        """Count what `bindings` lists, for a user with any right. Raises NotFound."""
        bindings = self._definitions.exchanges.bindings.from_exchange(self._find(name).vhost, name)
        return sum(binding.is_plain for binding in bindings)

    def bindings(self, name: str) -> dict[str, Mapping[str, str]]:
        """Return the attributes of each binding without a key or arguments, by queue. Raises NotFound."""
        if not self._exchanges.may(name, "view"):
            self._exchanges.require("read", name)
        vhost = self._find(name).vhost
        table = self._definitions.exchanges
        return {
            self._guard.names.unqualify(binding.destination): table.attributes.get(
                (vhost, name, binding.destination)
            )
            for binding in table.bindings.from_exchange(vhost, name)
            if binding.is_plain
        }

    def subscribers(self, name: str) -> list[Subscriber]:
        """List everything that the exchange routes to, for a user who may publish to it.

        Raises NotFound, or BadRequest if it leads to another SNS topic whose subscriptions it would bypass.
        """
        self._exchanges.require("write", name)
        vhost = self._find(name).vhost
        attributes = self._definitions.exchanges.attributes
        destinations = find_destinations(
            self._guard.catalogue, self._namespace, name, routing_keys=[""], headers={}
        )
        if destinations is not None:
            destinations.check_sns(name)
        return [
            Subscriber(self._guard.names.unqualify(topic.name), topic, attributes.get((vhost, name, topic.name)))
            for topic in (destinations.topics if destinations else ())
        ]

    def orphans(self, name: str) -> list[Orphan]:
        """List the bindings that `subscribers` leaves out because their queue is missing. Raises NotFound."""
        self._exchanges.require("write", name)
        vhost = self._find(name).vhost
        table = self._definitions.exchanges
        catalogue = self._guard.catalogue
        orphans = []
        for binding in table.bindings.from_exchange(vhost, name):
            if binding.is_plain and catalogue.topic(binding.destination) is None:
                attributes = table.attributes.get((vhost, name, binding.destination))
                # The list is empty if the binding names no dead-letter queue, or if that is missing too.
                dead_letter_queues = existing(catalogue, [attributes.get(DEAD_LETTER, "")])
                target = dead_letter_queues[0] if dead_letter_queues else None
                orphans.append(Orphan(self._guard.names.unqualify(binding.destination), target, attributes))
        return orphans

    def publish(
        self, name: str, copies: Sequence[tuple[Subscriber, bytes, Headers]], client: str
    ) -> list[Promise[int]]:
        """Store each (subscriber, value, headers) copy of a message, and return one result for each copy.

        An orphan's dead-letter queue can be passed as a subscriber too.
        """
        self._exchanges.require("write", name)
        messages = [(subscriber.topic, value, headers) for subscriber, value, headers in copies]
        if self._guard.checks_routes:  # an ACL may deny the user one of the queues
            self._guard.check_routed(topic for topic, _, _ in messages)
        self._broker.overview.exchange_traffic.count(self._guard.names.name, name, len(messages))
        publish = self._broker.exchange_publisher.publish_each
        if not self._meter.is_active:
            return publish(name, messages, client)
        sizes = [(topic.name, message_bytes(value, None, headers)) for topic, value, headers in messages]

        def publish_accepted(indexes: list[int]) -> list[Promise[int]]:
            """Publish the copies that no quota has refused."""
            return publish(name, [messages[index] for index in indexes], client)

        return self._meter.route_each(sizes, publish_accepted)

    def originals(self, name: str, subscriber: Subscriber, dedup_ids: list[str]) -> Promise[Originals]:
        """Look up deduplication ids in one of an exchange's `subscribers`, for a user who may publish to it."""
        self._exchanges.require("write", name)
        return self._broker.publisher.originals(subscriber.topic.name, dedup_ids)

    def _find(self, name: str) -> Exchange:
        if not self._exchanges.may(name, "any"):
            self._guard.refuse(f"read, write or configure permission on exchange {name!r:.300}")
        exchange = find_exchange(self._guard.catalogue, self._namespace, name)
        if exchange is None or not _is_fanout(exchange):
            raise NotFound(f"there is no fanout exchange {name!r:.300}; nothing was done: declare it first")
        return exchange


def _is_fanout(exchange: Exchange) -> bool:
    return exchange.type == "fanout" and not exchange.internal and exchange.name not in PREDECLARED
