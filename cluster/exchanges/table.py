"""Exchanges, and what is bound to them: the tables by which AMQP's publishes will be routed.

publish ──> exchange ──binding (routing key, arguments)──> queue or topic
               │  └────binding─────────────────────────> exchange ──> ...
               └alternate-exchange, where nothing matches

As in AMQP 0-9-1 (1.2, class exchange) with RabbitMQ's additions: bindings between exchanges, internal exchanges,
alternate exchanges. Every virtual host has PREDECLARED; nobody can delete or change those.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

import cbor2

from cluster.exchanges.bindings import Binding, Bindings
from cluster.model.definition_commands import Bind, DeclareExchange, DeleteExchange, Unbind
from cluster.model.field_tables import Arguments, check_short_text, encode_arguments
from plait.wire.errors import AlreadyExists, BadRequest, InUse, LimitReached, NameInvalid, NotFound

EXCHANGES_MAX = 10_000
"""Exchanges that clients have declared in a cluster, in all virtual hosts together."""
TYPES = ("direct", "fanout", "topic", "headers")
DEFAULT_EXCHANGE = ""
"""To which every queue is bound under its own name, and nothing else."""
RESERVED_PREFIX = "amq."
"""What the names of the broker's own exchanges begin with."""
ALTERNATE_EXCHANGE = "alternate-exchange"
"""The argument that names where a message goes that nothing matches; the only one in which exchanges differ."""
MATCH = "x-match"
"""The argument of a binding to a headers exchange: how many of the others must match."""
MATCHES = ("all", "any", "all-with-x", "any-with-x")


@dataclass(frozen=True, slots=True)
class Exchange:
    """One of them."""

    host: str
    name: str
    type: str
    durable: bool = True
    auto_delete: bool = False
    internal: bool = False
    arguments: Arguments = field(default_factory=dict, hash=False)

    @property
    def alternate(self) -> str:
        """The exchange that takes what nothing here matches; "": none does."""
        return str(self.arguments.get(ALTERNATE_EXCHANGE, ""))


PREDECLARED = {
    DEFAULT_EXCHANGE: "direct",
    "amq.direct": "direct",
    "amq.fanout": "fanout",
    "amq.topic": "topic",
    "amq.headers": "headers",
    "amq.match": "headers",
    "amq.rabbitmq.trace": "topic",
}
"""Name to type of the exchanges that every virtual host has."""


class Exchanges:
    """All of a cluster, with their bindings. Changed by the catalogue alone, which knows that hosts are there."""

    def __init__(self) -> None:
        self._declared: dict[tuple[str, str], Exchange] = {}
        # an exchange never changes once declared, so its part of the snapshot is encoded once
        self._encoded: dict[tuple[str, str], bytes] = {}
        self.bindings = Bindings()

    def __len__(self) -> int:
        return len(self._declared)

    def get(self, host: str, name: str) -> Exchange | None:
        """The exchange of that name in a virtual host that is there."""
        if name in PREDECLARED:
            return Exchange(host, name, PREDECLARED[name], internal=name == "amq.rabbitmq.trace")
        return self._declared.get((host, name))

    def find(self, host: str, name: str) -> Exchange:
        """The same. Raises NotFound."""
        found = self.get(host, name)
        if found is None:
            raise NotFound(
                f"there is no exchange {name!r:.300} in virtual host {host!r}; nothing was done: declare it first"
            )
        return found

    def all(self, host: str) -> list[Exchange]:
        """All of a virtual host that is there, by name."""
        own = [each for each in self._declared.values() if each.host == host]
        known = [found for name in PREDECLARED if (found := self.get(host, name)) is not None]
        return sorted([*known, *own], key=lambda each: each.name)

    # changing; each raises a PlaitError before it changes anything, and says whether it has

    def declare(self, command: DeclareExchange) -> bool:
        """Raises NameInvalid, AlreadyExists, BadRequest, LimitReached."""
        wanted = _wanted(command)
        if wanted.name == DEFAULT_EXCHANGE:
            raise NameInvalid("the default exchange is not declared by anybody; nothing was done")
        found = self.get(wanted.host, wanted.name)
        if found is not None:
            _check_same(found, wanted)
            return False
        if wanted.name.startswith(RESERVED_PREFIX):
            raise NameInvalid(
                f"exchange {wanted.name!r}: names that begin with {RESERVED_PREFIX!r} are the broker's own; "
                "nothing was declared"
            )
        if len(self._declared) >= EXCHANGES_MAX:
            raise LimitReached(
                f"exchange {wanted.name!r} was not declared: a cluster has at most {EXCHANGES_MAX:,}; delete some "
                "first"
            )
        self._keep(wanted)
        return True

    def delete(self, command: DeleteExchange) -> bool:
        """Raises NotFound, NameInvalid, InUse."""
        found = self.find(command.host, command.name)
        if found.name in PREDECLARED:
            raise NameInvalid(f"exchange {found.name!r} is the broker's own; it was not deleted")
        if command.if_unused and self.bindings.of_source(found.host, found.name):
            raise InUse(f"exchange {found.name!r} has bindings; it was not deleted")
        self._drop(self._forget(found))
        return True

    def bind(self, command: Bind) -> bool:
        """`command.destination` is known to be there if it is a queue. Raises NotFound, NameInvalid, BadRequest,
        LimitReached."""
        source = self._ends(command)
        check_short_text("routing key", command.routing_key)
        if source.type == "headers" and command.arguments.get(MATCH, "all") not in MATCHES:
            raise BadRequest(
                f"argument {MATCH} is {command.arguments[MATCH]!r:.60}: it is one of {', '.join(MATCHES)}; "
                "nothing was bound"
            )
        return self.bindings.add(_binding(command))

    def unbind(self, command: Unbind) -> bool:
        """Raises NotFound, NameInvalid, BadRequest."""
        self._ends(command)
        binding = _binding(command)
        if not self.bindings.has(binding):
            raise NotFound(
                f"{command.to} {command.destination!r} is not bound to exchange {command.source!r} with that key "
                "and those arguments; nothing was done"
            )
        self._drop([binding])
        return True

    def drop_queue(self, name: str) -> None:
        """The queue or topic of that name is gone."""
        self._drop(self.bindings.to_queue(name))

    def drop_host(self, host: str) -> None:
        """The virtual host is gone."""
        for each in [each for each in self._declared.values() if each.host == host]:
            self._forget(each)
        self.bindings.drop_host(host)

    def _ends(self, command: Bind | Unbind) -> Exchange:
        """The exchange that is bound from; both ends are there, and may be bound."""
        if command.to not in ("queue", "exchange"):
            raise BadRequest(f"a binding goes to a queue or an exchange, not to a {command.to!r:.40}")
        ends = [command.source, command.destination] if command.to == "exchange" else [command.source]
        if DEFAULT_EXCHANGE in ends:
            raise NameInvalid("the default exchange has the bindings that it has; nothing was done")
        source, *_ = [self.find(command.host, name) for name in ends]
        return source

    def _keep(self, exchange: Exchange) -> None:
        key = exchange.host, exchange.name
        self._declared[key] = exchange
        row = [*key, exchange.type, exchange.durable, exchange.auto_delete, exchange.internal, exchange.arguments]
        self._encoded[key] = cbor2.dumps(row, canonical=True)

    def _forget(self, exchange: Exchange) -> list[Binding]:
        """It is gone; the bindings that must follow it."""
        key = exchange.host, exchange.name
        del self._declared[key], self._encoded[key]
        return [*self.bindings.of_source(*key), *self.bindings.to_exchange(*key)]

    def _drop(self, doomed: Iterable[Binding]) -> None:
        """These bindings are gone, and with the last one of an exchange that is to go then, the exchange."""
        waiting = list(doomed)
        while waiting:
            binding = waiting.pop()
            if not self.bindings.remove(binding):
                continue
            source = self._declared.get((binding.host, binding.source))
            if source is not None and source.auto_delete and not self.bindings.of_source(source.host, source.name):
                waiting += self._forget(source)

    # snapshots

    def plain(self) -> list[list[bytes]]:
        """All of it as plain values; equal states give equal ones."""
        return [list(self._encoded.values()), self.bindings.encoded()]

    def become(self, exchanges: Sequence[bytes], bindings: Sequence[bytes]) -> None:
        """What `plain` gave."""
        self._declared.clear()
        self._encoded.clear()
        for each in exchanges:
            self._keep(Exchange(*cbor2.loads(each)))
        self.bindings.become(bindings)


def _wanted(command: DeclareExchange) -> Exchange:
    check_short_text("exchange's name", command.name)
    if command.type not in TYPES:
        raise BadRequest(
            f"exchange {command.name!r} has the type {command.type!r:.60}: it is one of {', '.join(TYPES)}; "
            "nothing was declared"
        )
    encode_arguments(command.arguments)
    alternate: Any = command.arguments.get(ALTERNATE_EXCHANGE, "")
    if not isinstance(alternate, str):
        raise BadRequest(f"argument {ALTERNATE_EXCHANGE} names an exchange; {alternate!r:.60} does not")
    check_short_text("alternate exchange's name", alternate)
    return Exchange(
        command.host,
        command.name,
        command.type,
        command.durable,
        command.auto_delete,
        command.internal,
        dict(command.arguments),
    )


def _check_same(found: Exchange, wanted: Exchange) -> None:
    fields = ("type", "durable", "auto_delete", "internal", "alternate")
    pairs = [(name, getattr(found, name), getattr(wanted, name)) for name in fields]
    differing = [f"{name} is {ours!r}, not {theirs!r}" for name, ours, theirs in pairs if ours != theirs]
    if differing:
        raise AlreadyExists(
            f"exchange {found.name!r} in virtual host {found.host!r} exists with other settings: "
            f"{', '.join(differing)}; nothing was changed"
        )


def _binding(command: Bind | Unbind) -> Binding:
    encode_arguments(command.arguments)
    return Binding(
        command.host,
        command.source,
        command.to,
        command.destination,
        command.routing_key,
        dict(command.arguments),
    )
