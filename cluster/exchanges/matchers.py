"""One matcher per exchange type. Each indexes the bindings of one exchange and is updated binding by binding."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Protocol

import msgspec

from cluster.exchanges.binding import Binding
from cluster.exchanges.consistent_hash import CONSISTENT_HASH, HashMatcher

HeaderValues = Mapping[str, bytes | None]
MATCH = "x-match"
"""Binding argument of a headers exchange that says whether all or any headers must match."""
MATCHES = ("all", "any", "all-with-x", "any-with-x")


class Matcher(Protocol):
    """Finds the bindings that match a message. `key` is the result of `Binding.key`."""

    def add(self, key: bytes, binding: Binding) -> None: ...

    def remove(self, key: bytes, binding: Binding) -> None: ...

    def match(self, routing_key: str, headers: HeaderValues) -> Iterable[Binding]: ...


class FanoutMatcher:
    def __init__(self) -> None:
        self._bindings: dict[bytes, Binding] = {}

    def add(self, key: bytes, binding: Binding) -> None:
        self._bindings[key] = binding

    def remove(self, key: bytes, binding: Binding) -> None:
        del self._bindings[key]

    def match(self, routing_key: str, headers: HeaderValues) -> Iterable[Binding]:
        return self._bindings.values()


class DirectMatcher:
    def __init__(self) -> None:
        self._by_routing_key: dict[str, dict[bytes, Binding]] = {}

    def add(self, key: bytes, binding: Binding) -> None:
        self._by_routing_key.setdefault(binding.routing_key, {})[key] = binding

    def remove(self, key: bytes, binding: Binding) -> None:
        bindings = self._by_routing_key[binding.routing_key]
        del bindings[key]
        if not bindings:
            del self._by_routing_key[binding.routing_key]

    def match(self, routing_key: str, headers: HeaderValues) -> Iterable[Binding]:
        return self._by_routing_key.get(routing_key, {}).values()


class _TrieNode(msgspec.Struct, eq=False, gc=False):
    repeats: bool
    """Whether the node stands for "#"."""
    children: dict[str, _TrieNode] = {}
    bindings: dict[bytes, Binding] = {}


class TopicMatcher:
    """A trie of the patterns' words, in which "*" matches one word and "#" matches any number.

    `match` follows all possible paths at once, so each word of a routing key visits a node at most once.
    """

    def __init__(self) -> None:
        self._root = _TrieNode(repeats=False)

    def add(self, key: bytes, binding: Binding) -> None:
        node = self._root
        for word in _words(binding.routing_key):
            if word not in node.children:
                node.children[word] = _TrieNode(repeats=(word == "#"))
            node = node.children[word]
        node.bindings[key] = binding

    def remove(self, key: bytes, binding: Binding) -> None:
        words = _words(binding.routing_key)
        path = [self._root]
        for word in words:
            path.append(path[-1].children[word])
        del path[-1].bindings[key]
        # Prune the trie nodes that are now empty, from the leaf upwards.
        while words and not (path[-1].bindings or path[-1].children):
            path.pop()
            del path[-1].children[words.pop()]

    def match(self, routing_key: str, headers: HeaderValues) -> Iterable[Binding]:
        active: dict[_TrieNode, None] = {}  # the set of nodes that the words so far can lead to
        _activate(active, self._root)
        for word in _words(routing_key):
            previous = active
            active = {}
            for node in previous:
                if node.repeats:  # "#" takes this word too, and stays active
                    _activate(active, node)
                _activate(active, node.children.get(word))
                _activate(active, node.children.get("*"))
        return [binding for node in active for binding in node.bindings.values()]


def _words(routing_key: str) -> list[str]:
    return routing_key.split(".") if routing_key else []


def _activate(active: dict[_TrieNode, None], node: _TrieNode | None) -> None:
    """Add a node and the "#" nodes that follow it, since they may match no word."""
    while node is not None and node not in active:
        active[node] = None
        node = node.children.get("#")


class HeadersMatcher:
    """Compares values as text or JSON, because record headers have no types. Null matches any value."""

    def __init__(self) -> None:
        self._rules: dict[bytes, tuple[Binding, bool, list[tuple[str, bytes | None]]]] = {}
        """Maps a binding's key to (the binding, whether all headers must match, the expected headers)."""

    def add(self, key: bytes, binding: Binding) -> None:
        self._rules[key] = binding, needs_all_headers(binding), expected_headers(binding)

    def remove(self, key: bytes, binding: Binding) -> None:
        del self._rules[key]

    def match(self, routing_key: str, headers: HeaderValues) -> Iterable[Binding]:
        for binding, needs_all, expected in self._rules.values():
            results = (name in headers and (value is None or value == headers[name]) for name, value in expected)
            is_match = all(results) if needs_all else any(results)
            if is_match:
                yield binding


def needs_all_headers(binding: Binding) -> bool:
    return str(binding.arguments.get(MATCH, "all")).startswith("all")


def expected_headers(binding: Binding) -> list[tuple[str, bytes | None]]:
    """Return the (name, value) pairs to compare. Names that begin with "x-" count only in a "-with-x" mode."""
    with_x = str(binding.arguments.get(MATCH)).endswith("-with-x")
    return [
        (name, _header_value(value))
        for name, value in binding.arguments.items()
        if name != MATCH and (with_x or not name.startswith("x-"))
    ]


def _header_value(argument: Any) -> bytes | None:
    if argument is None or isinstance(argument, bytes):
        return argument
    return argument.encode() if isinstance(argument, str) else msgspec.json.encode(argument)


MATCHERS: dict[str, type[Matcher]] = {
    "direct": DirectMatcher,
    "fanout": FanoutMatcher,
    "topic": TopicMatcher,
    "headers": HeadersMatcher,
    CONSISTENT_HASH: HashMatcher,
}
