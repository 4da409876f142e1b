"""Map an exchange and routing keys to the queues and topics in this node's catalogue."""

from __future__ import annotations

from collections.abc import Sequence

from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from cluster.exchanges.matchers import HeaderValues
from cluster.exchanges.routing import route
from cluster.exchanges.table import DEFAULT_EXCHANGE, Exchange
from node.broker.exchanges.publisher import Destinations
from node.broker.exchanges.sns import needing_sns
from node.broker.namespace import Namespace


def find_exchange(catalogue: Catalogue, namespace: str, name: str) -> Exchange | None:
    return catalogue.definitions.exchanges.get(catalogue.definitions.vhosts.name_of(namespace), name)


def find_destinations(
    catalogue: Catalogue, namespace: str, exchange: str, routing_keys: Sequence[str], headers: HeaderValues
) -> Destinations | None:
    """Route a message without checking permissions. Return None if the exchange does not exist."""
    if exchange == DEFAULT_EXCHANGE:
        vhosts = catalogue.definitions.vhosts
        names = Namespace(
            namespace, lambda prefix: bool(prefix) and vhosts.of_namespace(prefix) is not None, False
        )
        return Destinations(existing(catalogue, [names.qualify(key) for key in routing_keys]))
    start = find_exchange(catalogue, namespace, exchange)
    if start is None:
        return None
    found = route(catalogue.definitions.exchanges, start, routing_keys, headers)
    delayed = frozenset(key for key, is_delayed in found.destinations.items() if is_delayed)
    sns_only = needing_sns(catalogue, found.fanout_bindings)
    topics = existing(catalogue, list(found.destinations))
    return Destinations(topics, delayed, found.reads_headers, sns_only=sns_only)


def existing(catalogue: Catalogue, keys: Sequence[str]) -> list[Topic]:
    topics = map(catalogue.topic, dict.fromkeys(keys))
    return [topic for topic in topics if topic is not None and not topic.internal]
