"""The order in which a backup copies queues and topics."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from plait.backup_directory.files import Entry
from plait.wire.native.requests.exchanges import ALTERNATE_EXCHANGE, POLICY_ALTERNATE_EXCHANGE

Node = tuple[str, str]
"""("queue", name) for a queue or topic, or ("exchange", name) for the exchanges of that name in any namespace."""


def sources_first(entries: list[Entry]) -> list[Entry]:
    """Return the queues and topics, each before those that receive its dead letters, unless they form a cycle.

    In the opposite order, a message that is dead-lettered between the two copies would be in neither.
    """
    topics = {("queue", each["name"]): each for each in entries if each["type"] in ("queue", "topic")}
    targets: dict[Node, list[Node]] = defaultdict(list)
    for entry in entries:
        for source, target in _edges(entry):
            targets[source].append(target)
    # Patterns are not evaluated here, so every exchange may lead to a policy's alternate exchange.
    alternates = [each["definition"].get(ALTERNATE_EXCHANGE) for each in entries if each["type"] == "policy"]
    for each in entries if any(alternates) else ():
        if each["type"] == "exchange":
            targets["exchange", each["name"]] += [("exchange", name) for name in alternates if name]
    seen: set[Node] = set()
    finished: list[Node] = []
    stack: list[tuple[Node, Iterator[Node]]] = [(("", ""), reversed(topics))]
    while stack:
        node = next((each for each in stack[-1][1] if each not in seen), None)
        if node is None:
            finished.append(stack.pop()[0])
        else:
            seen.add(node)
            stack.append((node, iter(targets[node])))
    return [topics[node] for node in reversed(finished) if node in topics]


def _edges(entry: Entry) -> Iterator[tuple[Node, Node]]:
    settings = entry.get("settings", {}) | entry.get("policy_dead_letter", {})
    source: Node = "queue", entry.get("topic") or entry.get("name", "")
    if settings.get("dead_letter"):
        yield source, ("queue", settings["dead_letter"])
    if exchange := settings.get("dead_letter_exchange"):
        yield source, ("exchange", exchange)
    elif key := settings.get("dead_letter_routing_key"):  # the default exchange, in the queue's namespace
        yield source, ("queue", key)
        yield source, ("queue", f"{source[1].partition('.')[0]}.{key}")
    if entry["type"] == "binding":
        yield ("exchange", entry["source"]), (entry["to"], entry["destination"])
    elif entry["type"] == "exchange":
        for argument in (ALTERNATE_EXCHANGE, POLICY_ALTERNATE_EXCHANGE):
            if alternate := entry["arguments"].get(argument):
                yield ("exchange", entry["name"]), ("exchange", alternate)
