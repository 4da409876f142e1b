"""The order in which a backup copies queues and topics."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from plait.wire.backup.entries import (
    BindingEntry,
    Entry,
    ExchangeEntry,
    PolicyEntry,
    QueueEntry,
    SubscriptionEntry,
    TopicEntry,
)
from plait.wire.native.requests.exchanges import ALTERNATE_EXCHANGE, POLICY_ALTERNATE_EXCHANGE

Node = tuple[str, str]
"""("queue", name) for a queue or topic, or ("exchange", name) for the exchanges of that name in any namespace."""


def sources_first(entries: list[Entry]) -> list[TopicEntry]:
    """Return the queues and topics, each before those that receive its dead letters, unless they form a cycle.

    In the opposite order, a message that is dead-lettered between the two copies would be in neither.
    """
    # A QueueEntry is a TopicEntry too.
    topics = {("queue", entry.name): entry for entry in entries if isinstance(entry, TopicEntry)}
    targets: dict[Node, list[Node]] = defaultdict(list)
    for entry in entries:
        for source, target in _edges(entry):
            targets[source].append(target)
    # A policy can give an exchange an alternate exchange. The policies' patterns are not evaluated here, so assume
    # that every policy applies to every exchange.
    alternates = [entry.definition.get(ALTERNATE_EXCHANGE) for entry in entries if isinstance(entry, PolicyEntry)]
    alternate_nodes = [("exchange", name) for name in alternates if name]
    for entry in entries:
        if isinstance(entry, ExchangeEntry):
            targets["exchange", entry.name] += alternate_nodes
    # A reversed postorder has sources first. The roots are reversed too, so unrelated topics keep their order.
    finished = _postorder(reversed(topics), targets)
    return [topics[node] for node in reversed(finished) if node in topics]


def _postorder(roots: Iterator[Node], targets: dict[Node, list[Node]]) -> list[Node]:
    """Search depth first, and list each node after those that it leads to.

    This keeps its own stack, because a chain of queues may be too long for recursion.
    """
    seen: set[Node] = set()
    finished: list[Node] = []
    for root in roots:
        if root in seen:
            continue
        seen.add(root)
        stack = [(root, iter(targets[root]))]
        while stack:
            node, remaining = stack[-1]
            target = next(remaining, None)
            if target is None:
                stack.pop()
                finished.append(node)
            elif target not in seen:
                seen.add(target)
                stack.append((target, iter(targets[target])))
    return finished


def _edges(entry: Entry) -> Iterator[tuple[Node, Node]]:
    """Yield (source, target) for each way in which a definition lets messages move."""
    match entry:
        case QueueEntry():
            yield from _dead_letter_edges(entry.name, entry.settings | (entry.policy_dead_letter or {}))
        case TopicEntry():
            yield from _dead_letter_edges(entry.name, entry.settings)
        case SubscriptionEntry():
            yield from _dead_letter_edges(entry.topic, entry.settings)
        case BindingEntry():
            yield ("exchange", entry.source), (entry.to, entry.destination)
        case ExchangeEntry():
            for argument in (ALTERNATE_EXCHANGE, POLICY_ALTERNATE_EXCHANGE):
                if entry.arguments.get(argument):
                    yield ("exchange", entry.name), ("exchange", entry.arguments[argument])


def _dead_letter_edges(name: str, settings: dict[str, Any]) -> Iterator[tuple[Node, Node]]:
    source = ("queue", name)
    routing_key = settings.get("dead_letter_routing_key")
    if settings.get("dead_letter"):
        yield source, ("queue", settings["dead_letter"])
    if settings.get("dead_letter_exchange"):
        yield source, ("exchange", settings["dead_letter_exchange"])
    elif routing_key:
        # The default exchange routes to the queue of that name in the same namespace. A queue named "shop.orders"
        # may be in the namespace "shop" or in the default one, so both possible targets get an edge.
        yield source, ("queue", routing_key)
        yield source, ("queue", f"{name.partition('.')[0]}.{routing_key}")
