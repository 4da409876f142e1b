"""The table of exchanges and their bindings.

Follows AMQP 0-9-1 (1.2, class exchange) with RabbitMQ's extensions: exchange-to-exchange bindings, internal
exchanges and alternate exchanges. The PREDECLARED exchanges cannot be changed or deleted.

SNS topics and subscriptions are stored as fanout exchanges and *plain* bindings, which have no routing key or
arguments. Their *attributes* hold SNS's settings, such as tags and filter policies.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import cbor2
from msgspec import Struct, field
from msgspec.structs import replace

from cluster.exchanges.attributes import RoutingAttributes
from cluster.exchanges.binding import Binding
from cluster.exchanges.bindings import Bindings
from cluster.exchanges.consistent_hash import CONSISTENT_HASH, check_hash_arguments, check_weight
from cluster.exchanges.matchers import MATCH, MATCHERS, MATCHES
from cluster.model.definition_commands import Bind, ConfigureFanout, DeclareExchange, DeleteExchange, Unbind
from cluster.model.features import LEVEL_7
from cluster.model.field_tables import Arguments, check_short_text, encode_arguments
from cluster.model.table_loading import for_each, swap_contents
from plait.wire.errors import AlreadyExists, BadRequest, InUse, LimitReached, NameInvalid, NotFound
from plait.wire.native.requests.exchanges import ALTERNATE_EXCHANGE, POLICY_ALTERNATE_EXCHANGE, PREDECLARED
from replication.machine.interface import Steps

LEVEL_7_SCALE = 4
"""From feature level 7 on, the limits on exchanges, bindings and their attributes are this many times higher."""
EXCHANGES_MAX = 10_000
"""Maximum client-declared exchanges per cluster, across all virtual hosts."""
DELAYED_TYPE = "x-delayed-message"
"""The type of an exchange that delays each message by its `x-delay` header."""
DELAYED_MATCHING = "x-delayed-type"
"""Argument of a delayed exchange that names the type by which it routes."""
TYPES = (*MATCHERS, DELAYED_TYPE)
DEFAULT_EXCHANGE = ""
"""The exchange that implicitly binds every queue by its name and accepts no other bindings."""
RESERVED_PREFIX = "amq."
"""Name prefix of built-in exchanges."""
ALTERNATE_ARGUMENTS = (ALTERNATE_EXCHANGE, POLICY_ALTERNATE_EXCHANGE)


class Exchange(Struct, frozen=True):
    vhost: str
    name: str
    type: str
    durable: bool = True
    auto_delete: bool = False
    internal: bool = False
    arguments: Arguments = field(default_factory=dict)
    policy_alternate: str = ""
    """The alternate exchange that a policy sets. `Exchanges.get` fills it in."""

    @property
    def alternate(self) -> str:
        """The exchange that receives unroutable messages, or an empty string if there is none."""
        # Earlier versions stored the alternate exchange of an imported RabbitMQ policy as a special argument.
        imported = self.arguments.get(POLICY_ALTERNATE_EXCHANGE, "")
        return self.declared_alternate or self.policy_alternate or str(imported)

    @property
    def declared_alternate(self) -> str:
        return str(self.arguments.get(ALTERNATE_EXCHANGE, ""))

    @property
    def matching(self) -> str:
        """The type by which the exchange matches bindings."""
        return str(self.arguments.get(DELAYED_MATCHING)) if self.type == DELAYED_TYPE else self.type


class Exchanges:
    """All exchanges and bindings. Only the catalogue modifies them, after checking the virtual host."""

    def __init__(self) -> None:
        self._declared: dict[tuple[str, str], Exchange] = {}
        # Exchanges are immutable, so their snapshot rows are cached.
        self._encoded: dict[tuple[str, str], bytes] = {}
        self.bindings = Bindings()
        self.attributes = RoutingAttributes()
        self.policy_of: Callable[[str, str], Arguments] = lambda vhost, name: {}
        """Returns the definition of the policies that apply to an exchange of a virtual host."""

    def __len__(self) -> int:
        return len(self._declared)

    def get(self, vhost: str, name: str) -> Exchange | None:
        """Look up an exchange. The virtual host must exist."""
        if name in PREDECLARED:
            is_internal = name == "amq.rabbitmq.trace"
            exchange = Exchange(vhost, name, PREDECLARED[name], internal=is_internal)
        else:
            declared = self._declared.get((vhost, name))
            if declared is None:
                return None
            exchange = declared
        alternate = self.policy_of(vhost, name).get(ALTERNATE_EXCHANGE)
        return replace(exchange, policy_alternate=alternate) if alternate else exchange

    def find(self, vhost: str, name: str) -> Exchange:
        exchange = self.get(vhost, name)
        if exchange is None:
            raise NotFound(
                f"there is no exchange {name!r:.300} in virtual host {vhost!r}; "
                "nothing was done: declare it first",
                exchange=name,
            )
        return exchange

    def declared(self) -> list[Exchange]:
        """Return the exchanges of all virtual hosts, except the built-in ones."""
        return list(self._declared.values())

    def all(self, vhost: str) -> list[Exchange]:
        """Return the exchanges of an existing virtual host, sorted by name."""
        declared = [exchange for exchange in self._declared.values() if exchange.vhost == vhost]
        built_in = [self.find(vhost, name) for name in PREDECLARED]
        return sorted([*built_in, *declared], key=lambda exchange: exchange.name)

    # Commands. Each validates before modifying the state, and returns whether the state changed.
    # `scale` is the result of `limit_scale`.

    def declare(self, command: DeclareExchange, scale: int = 1) -> bool:
        """Create an exchange if needed. Raises NameInvalid, AlreadyExists, BadRequest or LimitReached."""
        requested = _exchange_from(command)
        if requested.name == DEFAULT_EXCHANGE:
            raise NameInvalid("the default exchange cannot be declared")
        existing = self.get(requested.vhost, requested.name)
        if existing is not None:
            _check_same(existing, requested)
            return False
        if requested.name.startswith(RESERVED_PREFIX):
            raise NameInvalid(
                f"exchange {requested.name!r}: names that begin with {RESERVED_PREFIX!r} are reserved; "
                "choose another name"
            )
        limit = scale * EXCHANGES_MAX
        if len(self._declared) >= limit:
            raise LimitReached(
                f"exchange {requested.name!r} was not declared: a cluster has at most {limit:,}; "
                "delete some first",
                reason="exchanges",
            )
        self._store(requested)
        return True

    def delete(self, command: DeleteExchange) -> bool:
        """Delete an exchange and its bindings. Raises NotFound, NameInvalid or InUse."""
        exchange = self.find(command.vhost, command.name)
        if exchange.name in PREDECLARED:
            raise NameInvalid(f"exchange {exchange.name!r} is built in and cannot be deleted")
        if command.if_unused and self.bindings.has_source(exchange.vhost, exchange.name):
            raise InUse(f"exchange {exchange.name!r} has bindings; it was not deleted")
        self._remove_cascading([exchange])
        return True

    def bind(self, command: Bind, scale: int = 1) -> bool:
        """Add a binding. The caller checks that a destination queue exists.

        Raises NotFound, NameInvalid, BadRequest or LimitReached.
        """
        source = self._check_endpoints(command)
        check_short_text("routing key", command.routing_key)
        if source.matching == "headers" and command.arguments.get(MATCH, "all") not in MATCHES:
            raise BadRequest(
                f"argument {MATCH} is {command.arguments[MATCH]!r:.60}: use one of {', '.join(MATCHES)}; "
                "nothing was bound",
                argument=MATCH,
            )
        if source.matching == CONSISTENT_HASH:
            check_weight(command.routing_key)
        is_new = self.bindings.add(_binding(command), scale)
        # Build the matcher now. Otherwise the first publish would have to index all the bindings at once.
        self.bindings.matcher(source.vhost, source.name, source.matching)
        return is_new

    def unbind(self, command: Unbind) -> bool:
        """Remove a binding. Raises NotFound, NameInvalid or BadRequest."""
        self._check_endpoints(command)
        binding = _binding(command)
        if not self.bindings.has(binding):
            raise NotFound(
                f"{command.to} {command.destination!r} is not bound to exchange {command.source!r} with that key "
                "and those arguments; nothing was done"
            )
        unused_exchanges = self._remove_bindings({binding.key(): binding})
        self._remove_cascading(unused_exchanges)
        return True

    def configure_fanout(self, command: ConfigureFanout, scale: int = 1) -> bool:
        """Create a fanout exchange or its binding (an SNS topic or subscription), or change its attributes.

        The caller checks that the queue of a new binding exists.

        Raises NotFound, NameInvalid, AlreadyExists, BadRequest or LimitReached.
        """
        vhost = command.vhost
        name = command.exchange
        queue = command.queue
        attributes_key = (vhost, name, queue)  # an empty `queue` means the exchange itself
        values = self.attributes.merged(attributes_key, command.attributes, scale)
        binding = Binding(vhost, name, to="queue", destination=queue, routing_key="")
        if command.create and not queue:  # create the exchange
            changed = self.declare(
                DeclareExchange(
                    vhost,
                    name,
                    "fanout",
                    durable=True,
                    auto_delete=False,
                    internal=False,
                    arguments={},
                ),
                scale,
            )
        elif command.create:  # create the binding
            self._require_declared_fanout(vhost, name)
            changed = self.bindings.add(binding, scale)
        else:  # change the attributes of either
            self._require_declared_fanout(vhost, name)
            if queue and not self.bindings.has(binding):
                raise NotFound(f"queue {queue!r} is not bound to exchange {name!r}; nothing was changed")
            changed = values != self.attributes.get(attributes_key)
        # For a `create` of something that already exists, `changed` is false, so its attributes stay as they are.
        if changed:
            self.attributes.put(attributes_key, values)
        return changed

    def drop_queue(self, name: str) -> None:
        """Remove the bindings to a deleted queue or topic. SNS subscriptions stay, as they do in AWS."""
        to_remove = self.bindings.keyed_to(name)  # a new dict of the bindings to the queue, by binding key
        plain = {key: binding for key, binding in to_remove.items() if binding.is_plain}
        for key, binding in plain.items():
            is_sns_subscription = bool(self.attributes.get((binding.vhost, binding.source, name)))
            if is_sns_subscription:
                del to_remove[key]
        unused_exchanges = self._remove_bindings(to_remove)
        self._remove_cascading(unused_exchanges)

    def drop_vhost(self, vhost: str) -> None:
        """Remove the exchanges and bindings of a deleted virtual host."""
        for exchange in self.declared():
            if exchange.vhost == vhost:
                self._remove_exchange(exchange)
        for name in self.bindings.sources(vhost):  # the built-in exchanges
            self._remove_bindings_from(vhost, name)

    def _require_declared_fanout(self, vhost: str, name: str) -> None:
        if self.find(vhost, name).type != "fanout" or name in PREDECLARED:
            raise BadRequest(f"exchange {name!r} is not a declared fanout exchange; nothing was changed")

    def _check_endpoints(self, command: Bind | Unbind) -> Exchange:
        """Check that a binding's exchanges exist and may be bound, and return the source."""
        if command.to not in ("queue", "exchange"):
            raise BadRequest(f"a binding's destination must be a queue or an exchange, not {command.to!r:.40}")
        ends = [command.source, command.destination] if command.to == "exchange" else [command.source]
        if DEFAULT_EXCHANGE in ends:
            raise NameInvalid("the bindings of the default exchange cannot be changed")
        source = self.find(command.vhost, command.source)
        if command.to == "exchange":
            self.find(command.vhost, command.destination)
        return source

    def _store(self, exchange: Exchange) -> None:
        key = exchange.vhost, exchange.name
        self._declared[key] = exchange
        row = [*key, exchange.type, exchange.durable, exchange.auto_delete, exchange.internal, exchange.arguments]
        self._encoded[key] = cbor2.dumps(row, canonical=True)

    def _remove_exchange(self, exchange: Exchange) -> None:
        """Remove an exchange and the bindings from it. The caller must remove the bindings to it."""
        key = exchange.vhost, exchange.name
        del self._declared[key], self._encoded[key]
        self.attributes.drop((*key, ""))  # the exchange's own attributes
        self._remove_bindings_from(*key)

    def _remove_bindings_from(self, vhost: str, exchange: str) -> None:
        for binding in self.bindings.remove_source(vhost, exchange):
            if binding.is_plain:
                self.attributes.drop((vhost, exchange, binding.destination))

    def _remove_bindings(self, bindings: dict[bytes, Binding]) -> list[Exchange]:
        """Remove bindings, given by their keys.

        Return the auto-delete exchanges that have lost their last binding, which the caller must remove.
        """
        for binding in bindings.values():
            if binding.is_plain:
                self.attributes.drop((binding.vhost, binding.source, binding.destination))
        unused = []
        for vhost, name in self.bindings.remove(bindings):
            exchange = self._declared.get((vhost, name))
            if exchange is not None and exchange.auto_delete and not self.bindings.has_source(vhost, name):
                unused.append(exchange)
        return unused

    def _remove_cascading(self, waiting: list[Exchange]) -> None:
        """Remove exchanges, the bindings to them, and any auto-delete exchange that loses its last binding."""
        while waiting:
            exchange = waiting.pop()
            self._remove_exchange(exchange)
            waiting += self._remove_bindings(self.bindings.keyed_to((exchange.vhost, exchange.name)))

    def to_snapshot(self) -> list[list[bytes]]:
        """Return [exchanges, bindings], then attributes if there are any, with each item encoded as CBOR."""
        parts = [list(self._encoded.values()), self.bindings.encoded()]
        if attributes := self.attributes.encoded():
            parts.append(attributes)
        return parts

    def swap(self, other: Exchanges) -> None:
        """Swap the contents of this table and another. Each keeps its `policy_of`."""
        swap_contents(self, other, "policy_of")

    def load(
        self, exchanges: Sequence[bytes], bindings: Sequence[bytes], attributes: Sequence[bytes] = ()
    ) -> Steps[None]:
        """Fill an empty table from the result of `to_snapshot`."""
        yield from for_each(exchanges, lambda row: self._store(Exchange(*cbor2.loads(row))))
        yield from self.bindings.load(bindings, lambda vhost, name: self.find(vhost, name).matching)
        yield from self.attributes.load(attributes)


def limit_scale(features: int) -> int:
    """Return what multiplies the limits on exchanges, bindings and attributes at a feature level.

    Replay only: a log from below level 7 has the lower limits.
    """
    return LEVEL_7_SCALE if features >= LEVEL_7 else 1


def is_consistent_hash(command: DeclareExchange) -> bool:
    matching = command.arguments.get(DELAYED_MATCHING) if command.type == DELAYED_TYPE else command.type
    return matching == CONSISTENT_HASH


def _exchange_from(command: DeclareExchange) -> Exchange:
    check_short_text("exchange name", command.name)
    if command.type not in TYPES:
        raise BadRequest(
            f"exchange {command.name!r} has the unknown type {command.type!r:.60}: use one of {', '.join(TYPES)}"
        )
    encode_arguments(command.arguments)  # raises if they are invalid
    # The argument may be unhashable, so it is looked up in a tuple and not in the dict.
    if command.type == DELAYED_TYPE and command.arguments.get(DELAYED_MATCHING) not in tuple(MATCHERS):
        raise BadRequest(
            f"exchange {command.name!r} needs the argument {DELAYED_MATCHING}: use one of {', '.join(MATCHERS)}"
        )
    if is_consistent_hash(command):
        check_hash_arguments(command.arguments)
    for argument in ALTERNATE_ARGUMENTS:
        alternate: Any = command.arguments.get(argument, "")
        if not isinstance(alternate, str):
            raise BadRequest(f"argument {argument} must be an exchange name, not {alternate!r:.60}")
        check_short_text("alternate exchange name", alternate)
    return Exchange(
        command.vhost,
        command.name,
        command.type,
        command.durable,
        command.auto_delete,
        command.internal,
        dict(command.arguments),
    )


def _check_same(existing: Exchange, requested: Exchange) -> None:
    fields = ("type", "durable", "auto_delete", "internal", "declared_alternate", "matching")
    for name in fields:
        current = getattr(existing, name)
        received = getattr(requested, name)
        if current != received:
            raise AlreadyExists(
                f"exchange {existing.name!r} in virtual host {existing.vhost!r} exists with other settings: "
                f"{name.removeprefix('declared_')} is {current!r}, not {received!r}; nothing was changed",
                field=name,
                current=current,
                received=received,
            )


def _binding(command: Bind | Unbind) -> Binding:
    encode_arguments(command.arguments)  # raises if they are invalid
    return Binding(
        command.vhost,
        command.source,
        command.to,
        command.destination,
        command.routing_key,
        dict(command.arguments),
    )
