"""The bindings of a cluster's exchanges, found by either end.

source exchange ──(routing key, arguments)──> queue, topic or exchange

Two bindings are the same if all of that is the same; so its canonical bytes are what one is kept under, and are
its part of the snapshot.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

import cbor2

from cluster.model.field_tables import Arguments
from plait.wire.errors import LimitReached

BINDINGS_MAX = 50_000
"""Bindings of a cluster, in all virtual hosts together."""


@dataclass(frozen=True, slots=True)
class Binding:
    """One of them."""

    host: str
    source: str
    to: str
    """"queue" (or topic) or "exchange"."""
    destination: str
    """A queue or topic by the cluster's name for it; an exchange of the same host."""
    routing_key: str
    arguments: Arguments = field(default_factory=dict, hash=False)

    def key(self) -> bytes:
        """What it is kept under."""
        row = [self.host, self.source, self.to, self.destination, self.routing_key, self.arguments]
        return cbor2.dumps(row, canonical=True)

    @property
    def end(self) -> tuple[str, ...]:
        """What it goes to: queues are the cluster's, exchanges are a host's."""
        return (self.destination,) if self.to == "queue" else (self.host, self.destination)


class Bindings:
    """All of them, in the order of their making."""

    def __init__(self) -> None:
        self._by_key: dict[bytes, Binding] = {}
        self._by_source: dict[tuple[str, str], dict[bytes, Binding]] = {}
        self._by_end: dict[tuple[str, ...], dict[bytes, Binding]] = {}

    def __len__(self) -> int:
        return len(self._by_key)

    def all(self, host: str) -> list[Binding]:
        """All of a virtual host."""
        return [each for each in self._by_key.values() if each.host == host]

    def of_source(self, host: str, exchange: str) -> list[Binding]:
        """Those from an exchange."""
        return list(self._by_source.get((host, exchange), {}).values())

    def to_exchange(self, host: str, exchange: str) -> list[Binding]:
        """Those to an exchange."""
        return list(self._by_end.get((host, exchange), {}).values())

    def to_queue(self, name: str) -> list[Binding]:
        """Those to a queue or topic of the cluster, from whichever virtual host."""
        return list(self._by_end.get((name,), {}).values())

    def has(self, binding: Binding) -> bool:
        """Whether it is there."""
        return binding.key() in self._by_key

    def add(self, binding: Binding) -> bool:
        """Whether it was not there. Raises LimitReached, having changed nothing."""
        key = binding.key()
        if key in self._by_key:
            return False
        if len(self._by_key) >= BINDINGS_MAX:
            raise LimitReached(
                f"{binding.to} {binding.destination!r} was not bound: a cluster has at most {BINDINGS_MAX:,} "
                "bindings; delete some first"
            )
        self._keep(key, binding)
        return True

    def _keep(self, key: bytes, binding: Binding) -> None:
        self._by_key[key] = binding
        self._by_source.setdefault((binding.host, binding.source), {})[key] = binding
        self._by_end.setdefault(binding.end, {})[key] = binding

    def remove(self, binding: Binding) -> bool:
        """Whether it was there."""
        key = binding.key()
        if self._by_key.pop(key, None) is None:
            return False
        source, end = (binding.host, binding.source), binding.end
        del self._by_source[source][key], self._by_end[end][key]
        if not self._by_source[source]:
            del self._by_source[source]
        if not self._by_end[end]:
            del self._by_end[end]
        return True

    def drop_host(self, host: str) -> None:
        """All of a virtual host are gone."""
        for each in self.all(host):
            self.remove(each)

    # snapshots

    def encoded(self) -> list[bytes]:
        """As parts of a snapshot."""
        return list(self._by_key)

    def become(self, encoded: Sequence[bytes]) -> None:
        """What `encoded` gave."""
        for former in (self._by_key, self._by_source, self._by_end):
            former.clear()
        for each in encoded:
            self._keep(each, Binding(*cbor2.loads(each)))
