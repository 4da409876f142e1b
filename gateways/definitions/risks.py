"""Finds the valid changes that would harm running programs, and the items that look like mistakes."""

from __future__ import annotations

from collections.abc import Iterator
from difflib import get_close_matches

from cluster.catalogue.machine import Catalogue
from gateways.definitions.export import Exporter, Item
from gateways.definitions.schema import Place, namespace_of
from plait.backup_protocol.entries import BindingEntry, ExchangeEntry, QueueEntry, TopicEntry
from plait.wire.queue_arguments import ARGUMENTS

_RELIED_ON = {
    "protected_from_deletion": "would no longer be protected from deletion",
    "namespace": "would change the namespace in which its programs work",
    "default_queue_type": "would refuse the AMQP clients that declare its queues without a type",
}


def risks_of_change(exporter: Exporter, old: Item, new: Item) -> Iterator[str]:
    if isinstance(old.entry, TopicEntry) and isinstance(new.entry, TopicEntry):
        declarations = exporter.declarations(
            "queue" if isinstance(old.entry, QueueEntry) else "topic", old.entry.name
        )
        if clients := declarations.refused_clients(old.entry.settings, new.entry.settings):
            yield f"would refuse {clients}"
    elif isinstance(old.body, dict):
        yield from (
            risk for key, risk in _RELIED_ON.items() if key in old.body and old.body[key] != new.body.get(key)
        )


def lost_routes(
    after: Catalogue, bound: list[BindingEntry], items: dict[Place, Item]
) -> Iterator[tuple[Place, str]]:
    """Find the dead-letter and alternate exchanges that lost their last binding. No client would notice."""
    tables = after.definitions
    unbound = {(each.host, each.source) for each in bound} - {
        (e.host, e.source) for e in tables.exchanges.bindings
    }
    for place, (entry, _) in items.items() if unbound else ():
        namespace, target = namespace_of(place), None
        if isinstance(entry, ExchangeEntry) and (exchange := tables.exchanges.get(entry.host, entry.name)):
            target = exchange.alternate
        elif isinstance(entry, QueueEntry) and (queue := after.topic(entry.name)):
            target = getattr(queue.settings, "dead_letter_exchange", None)
        if target and (tables.hosts.name_of(namespace), target) in unbound:
            yield place, f"would drop what it sends to the exchange {target!r}, which loses its last binding"


def likely_mistakes(catalogue: Catalogue, item: Item) -> Iterator[str]:
    entry, body = item
    if (target := getattr(entry, "settings", {}).get("dead_letter")) and catalogue.topic(target) is None:
        yield f"its dead-letter queue {target!r} does not exist"
    if isinstance(entry, BindingEntry) and entry.attributes and catalogue.topic(entry.destination) is None:
        yield "its queue does not exist"
    for name in body.get("amqp", ()) if isinstance(entry, TopicEntry) else ():
        if name not in ARGUMENTS and (close := get_close_matches(name[:100], ARGUMENTS, n=1, cutoff=0.85)):
            yield f"the argument {name!r} has no effect; did you mean {close[0]}?"
