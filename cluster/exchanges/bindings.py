"""Exchange bindings, indexed by source and by destination."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import cbor2

from cluster.exchanges.binding import Binding
from cluster.exchanges.matchers import MATCHERS, Matcher
from plait.wire.errors import LimitReached

BINDINGS_MAX = 50_000
"""Maximum bindings per cluster, across all virtual hosts."""


class Bindings:
    """All bindings of the cluster, in creation order."""

    def __init__(self) -> None:
        self._by_key: dict[bytes, Binding] = {}
        self._by_source: dict[tuple[str, str], dict[bytes, Binding]] = {}
        self._by_destination: dict[tuple[str, ...], dict[bytes, Binding]] = {}
        self._matchers: dict[tuple[str, str], Matcher] = {}  # built on first use; dropped with the last binding

    def __len__(self) -> int:
        return len(self._by_key)

    def __iter__(self) -> Iterator[Binding]:
        return iter(self._by_key.values())

    def all(self, host: str) -> list[Binding]:
        return [each for each in self._by_key.values() if each.host == host]

    def from_exchange(self, host: str, exchange: str) -> list[Binding]:
        return list(self._by_source.get((host, exchange), {}).values())

    def has_source(self, host: str, exchange: str) -> bool:
        return (host, exchange) in self._by_source

    def matcher(self, host: str, exchange: str, matching: str) -> Matcher:
        """Return the matcher for the bindings of an exchange whose matching type is `matching`."""
        source = host, exchange
        matcher = self._matchers.get(source)
        if matcher is None:
            matcher = MATCHERS[matching]()
            for key, binding in self._by_source.get(source, {}).items():
                matcher.add(key, binding)
                self._matchers[source] = matcher
        return matcher

    def to_exchange(self, host: str, exchange: str) -> list[Binding]:
        return list(self._by_destination.get((host, exchange), {}).values())

    def to_queue(self, name: str) -> list[Binding]:
        """Return the bindings to a queue or topic from all virtual hosts."""
        return list(self._by_destination.get((name,), {}).values())

    def has(self, binding: Binding) -> bool:
        return binding.key() in self._by_key

    def add(self, binding: Binding, scale: int = 1) -> bool:
        """Add a binding and return whether it is new. Raises LimitReached without changing the state."""
        key = binding.key()
        if key in self._by_key:
            return False
        if len(self._by_key) >= (limit := scale * BINDINGS_MAX):
            raise LimitReached(
                f"{binding.to} {binding.destination!r} was not bound: a cluster has at most {limit:,} "
                "bindings; delete some first",
                reason="bindings",
            )
        self._store(key, binding)
        return True

    def _store(self, key: bytes, binding: Binding) -> None:
        self._by_key[key] = binding
        self._by_source.setdefault((binding.host, binding.source), {})[key] = binding
        self._by_destination.setdefault(binding.destination_key, {})[key] = binding
        if matcher := self._matchers.get((binding.host, binding.source)):
            matcher.add(key, binding)

    def remove(self, binding: Binding) -> bool:
        """Remove a binding and return whether it existed."""
        key = binding.key()
        if self._by_key.pop(key, None) is None:
            return False
        source, destination = (binding.host, binding.source), binding.destination_key
        del self._by_source[source][key], self._by_destination[destination][key]
        if matcher := self._matchers.get(source):
            matcher.remove(key, binding)
        if not self._by_source[source]:
            del self._by_source[source]
            self._matchers.pop(source, None)
        if not self._by_destination[destination]:
            del self._by_destination[destination]
        return True

    def encoded(self) -> list[bytes]:
        """Return each binding encoded as CBOR, for the catalogue snapshot."""
        return list(self._by_key)

    def restore(self, encoded: Sequence[bytes]) -> None:
        for index in (self._by_key, self._by_source, self._by_destination, self._matchers):
            index.clear()
        for each in encoded:
            self._store(each, Binding(*cbor2.loads(each)))
