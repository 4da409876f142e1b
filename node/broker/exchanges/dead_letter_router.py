"""Resolves a queue's dead-letter exchange in the queue's namespace, from this node's catalogue."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from cluster.exchanges.binding import Binding
from cluster.exchanges.table import DEFAULT_EXCHANGE, Exchange
from cluster.model.topic_settings import QueueSettings
from node.broker.exchanges.routing import find_destinations, find_exchange
from node.broker.exchanges.temporary_queues import node_of_queue
from node.broker.namespace import EXCHANGE_NAMESPACE, Namespace
from node.metadata.service import Metadata
from node.state.routed_dead_letters import Route
from plait.wire.errors import NotFound, Unavailable
from plait.wire.headers.dead_letters import Headers


class CatalogueRouter:
    """Implements `DeadLetterRouter`, which documents the methods."""

    def __init__(self, metadata: Metadata) -> None:
        self._metadata = metadata
        self._catalogue = metadata.catalogue

    async def refresh(self) -> None:
        await self._metadata.read_barrier()

    async def current_route(self, queue: str) -> Route:
        await self._metadata.read_barrier()
        topic = self._catalogue.topic(queue)
        settings = topic.settings if topic is not None else None
        if not isinstance(settings, QueueSettings) or settings.dead_letter_exchange is None:
            raise Unavailable(f"{queue} no longer has a dead-letter exchange")
        _, name = exchange_owner(self._catalogue, queue)
        return Route(settings.dead_letter_exchange, settings.dead_letter_routing_key, name)

    async def match(self, queue: str, exchange: str, routing_keys: Sequence[str], headers: Headers) -> list[Topic]:
        namespace, _ = exchange_owner(self._catalogue, queue)
        if exchange == DEFAULT_EXCHANGE:
            # A temporary (broker-named) queue may so far exist only on its client's node, whose id is part of its
            # name. A read barrier that is given the queue's key makes that node add the queue to the catalogue.
            temporary_names = [name for name in routing_keys if node_of_queue(name)]
            for name in temporary_names:
                queue_key = _names(self._catalogue, namespace).qualify(name)
                if self._catalogue.topic(queue_key) is None:
                    await self._metadata.read_barrier(queue_key)
        destinations = find_destinations(self._catalogue, namespace, exchange, routing_keys, dict(headers))
        if destinations is None:
            return []
        destinations.check_sns()  # the dead letter then waits, and `describe` shows why
        return destinations.topics

    def leads_to(self, source: Topic, queue: str) -> bool:
        return exchange_leads_to(self._catalogue, source, queue)

    def queue_name(self, group: int) -> str:
        partition = self._catalogue.partition_of(group)
        if partition is None:
            return ""
        queue, _ = partition
        return queue.name

    async def find_queue(self, group: int) -> str:
        if not self.queue_name(group):  # an earlier leader may have had a newer catalogue
            await self._metadata.read_barrier()
        name = self.queue_name(group)
        if name:
            return name
        raise NotFound("a queue that dead letters were routed to has been deleted")


def exchange_leads_to(catalogue: Catalogue, source: Topic, queue: str) -> bool:
    """Return whether the dead-letter exchange of `source` has a path to `queue`, whatever the bindings' keys."""
    settings = source.settings
    if not isinstance(settings, QueueSettings) or settings.dead_letter_exchange is None:
        return False
    namespace, _ = exchange_owner(catalogue, source.name)
    if settings.dead_letter_exchange == DEFAULT_EXCHANGE:
        names = _names(catalogue, namespace)
        if settings.dead_letter_routing_key is None:  # a message's own key can name any queue of the namespace
            return names.has(queue)
        return names.qualify(settings.dead_letter_routing_key) == queue
    bindings = reachable_bindings(catalogue, namespace, settings.dead_letter_exchange)
    return any(binding.to == "queue" and binding.destination == queue for binding in bindings)


def reachable_bindings(catalogue: Catalogue, namespace: str, start: str) -> Iterator[Binding]:
    for exchange in reachable_exchanges(catalogue, namespace, start):
        yield from catalogue.definitions.exchanges.bindings.from_exchange(exchange.vhost, exchange.name)


def reachable_exchanges(catalogue: Catalogue, namespace: str, start: str) -> Iterator[Exchange]:
    """Yield an exchange and those that it leads to, by a binding or as an alternate."""
    names = [start]
    seen = {start}
    for name in names:  # grows during the loop
        if name == DEFAULT_EXCHANGE:
            continue
        exchange = find_exchange(catalogue, namespace, name)
        if exchange is None:
            continue
        yield exchange
        onward = {exchange.alternate}  # "" if it has none; that is DEFAULT_EXCHANGE, which is skipped above
        for binding in catalogue.definitions.exchanges.bindings.from_exchange(exchange.vhost, name):
            if binding.to != "queue":
                onward.add(binding.destination)
        names += sorted(onward - seen)
        seen |= onward


def exchange_owner(catalogue: Catalogue, queue_key: str) -> tuple[str, str]:
    """Return the namespace of a queue's dead-letter exchange, and the queue's name there."""
    topic = catalogue.topic(queue_key)
    namespace = getattr(topic.settings, EXCHANGE_NAMESPACE, None) if topic else None
    # A key such as "shop.orders" shows its namespace only if "shop" is registered. So a queue in an unregistered
    # namespace records that namespace in the setting EXCHANGE_NAMESPACE.
    if namespace:
        return namespace, queue_key.removeprefix(f"{namespace}.")
    return _names(catalogue, "").owner(queue_key)


def _names(catalogue: Catalogue, namespace: str) -> Namespace:
    vhosts = catalogue.definitions.vhosts

    def is_registered(prefix: str) -> bool:
        return bool(prefix) and vhosts.of_namespace(prefix) is not None

    return Namespace(namespace, is_registered, qualified_names=False)
