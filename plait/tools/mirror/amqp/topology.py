"""One broker's queues and routes, and where a queue's dead letters go. No I/O."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from plait.wire.mirror.operations import Local
from plait.wire.mirror.queue_rules import Binding, Policy, QueueRules, VirtualHost
from plait.wire.queue_arguments import DELIVERY_LIMIT_DEFAULT, POLICY_PREFIX, given_arguments

_POLICY_TARGETS = {"classic": "classic_queues", "quorum": "quorum_queues", "stream": "streams"}
_NUMBER_OR_BOOLEAN = re.compile(r"-?\d+(\.\d+)?|true|false")


class Queue(Struct):
    """A queue or stream, with the fields that RabbitMQ's management API lists. A count may be missing."""

    name: str
    type: str = "classic"
    durable: bool = True
    auto_delete: bool = False
    exclusive: bool | None = False
    arguments: dict[str, Any] = {}
    policy: str | None = None
    effective_policy_definition: Any = None
    messages: int | None = None
    messages_ready: int | None = None
    messages_unacknowledged: int | None = None
    message_bytes: int | None = None
    """From the statistics, which can be several seconds older than the counts."""
    messages_in_statistics: int | None = None
    """How many messages `message_bytes` is the size of."""
    state: str | None = None
    leader: str | None = None
    """For a stream, the name of the node."""

    @property
    def is_unavailable(self) -> bool:
        return self.state in ("down", "minority", "crashed", "stopped")

    def setting(self, name: str) -> Any:
        """Return a setting in effect, or None. Of two limits the lower applies, and otherwise the argument."""
        argument = self.arguments.get(f"x-{name}")
        in_policy = (self.effective_policy_definition or {}).get(name)
        if (self.type, name) == ("quorum", "overflow"):  # the one setting for which the policy wins
            return _stricter(in_policy, argument)
        return _stricter(argument, in_policy)

    @property
    def rules(self) -> QueueRules:
        if self.type == "stream":
            return QueueRules()
        rejecting = ("reject-publish",) if self.type == "quorum" else ("reject-publish", "reject-publish-dlx")
        exchange = self.setting("dead-letter-exchange")
        policy = self.effective_policy_definition or {}
        strategies = self.arguments.get("x-dead-letter-strategy"), policy.get("dead-letter-strategy")
        return QueueRules(
            max_messages=self.setting("max-length"),
            max_bytes=self.setting("max-length-bytes"),
            drops_when_full=self.setting("overflow") not in rejecting,
            ttl_ms=self.setting("message-ttl"),
            expires_ms=self.setting("expires"),
            is_temporary=bool(self.exclusive or self.auto_delete),
            dead_letter_exchange=exchange,
            dead_letter_key=None if exchange is None else self.setting("dead-letter-routing-key"),
            dead_letters_expired=exchange is not None,
            retries_dead_letters=self.type == "quorum" and "at-least-once" in strategies,
            max_deliveries=self._max_deliveries,
        )

    @property
    def _max_deliveries(self) -> int | None:
        """RabbitMQ's limit counts only the redeliveries. A negative one means none."""
        limits = (
            self.arguments.get("x-delivery-limit"),
            (self.effective_policy_definition or {}).get("delivery-limit"),
        )
        chosen = [limit for limit in limits if isinstance(limit, int)] or [DELIVERY_LIMIT_DEFAULT]
        if self.type != "quorum":
            return None
        return min((limit + 1 for limit in chosen if limit >= 0), default=None)

    def with_policies(self, policies: Iterable[Policy], is_applied: bool) -> Queue:
        """Return the queue under these policies. If `is_applied`, the broker has said which one it has chosen."""
        chosen: dict[bool, Policy] = {}  # a queue has at most one policy, and one operator policy
        for policy in sorted(policies, key=lambda policy: policy.priority):
            is_named = is_applied and not policy.is_operator
            applies = policy.name == self.policy if is_named else self._matches(policy)
            if applies:
                chosen[policy.is_operator] = policy
        definition = dict(chosen[False].definition) if False in chosen else {}
        if True in chosen:
            definition |= {
                key: _stricter(value, definition.get(key)) for key, value in chosen[True].definition.items()
            }
        return replace(self, effective_policy_definition=definition)

    def _matches(self, policy: Policy) -> bool:
        if policy.apply_to not in ("all", "queues", _POLICY_TARGETS.get(self.type)):
            return False
        try:
            return re.search(policy.pattern, self.name) is not None
        except re.error:  # RabbitMQ's dialect has more, so the policy may match
            return True


def _stricter(preferred: Any, other: Any) -> Any:
    if type(preferred) is int and type(other) is int:
        return min(preferred, other)
    return other if preferred is None else preferred


def queue_in_plait(name: str, local: Local) -> Queue:
    """Describe one of Plait's queues or topics as RabbitMQ would."""
    arguments = given_arguments(local.attributes)
    durable = arguments.pop("durable", True)
    kind = arguments.setdefault("x-queue-type", "quorum" if local.is_queue else "stream")
    prefix = POLICY_PREFIX + "x-"  # Plait stores a policy's settings as attributes with this prefix
    policy = {key.removeprefix(prefix): value for key, value in local.attributes.items() if key.startswith(prefix)}
    return Queue(
        name, kind, durable, exclusive=local.is_temporary, arguments=arguments, effective_policy_definition=policy
    )


@dataclass
class Route:
    """Everything that a queue's dead letters may pass on their way to the next lasting queues."""

    steps: set[str] = field(default_factory=set)
    """A description of each exchange and binding. Equal ones have equal texts on both brokers."""
    queues: set[str] = field(default_factory=set)
    bindings: set[str] = field(default_factory=set)
    """The steps that are bindings."""
    matched_headers: set[str] = field(default_factory=set)
    typed_headers: set[str] = field(default_factory=set)
    """The matched headers whose value, such as 2, can be sent both as a text and as another type."""
    temporary_queues: set[str] = field(default_factory=set)
    """These cannot be copied, so the other fields leave them out."""


class Topology:
    def __init__(self, vhost: VirtualHost, queues: Mapping[str, QueueRules]) -> None:
        self.vhost = vhost
        self.queues = queues
        self._exchanges = {exchange.name: exchange for exchange in vhost.exchanges}
        self._bindings: dict[str, list[Binding]] = defaultdict(list)
        for binding in vhost.bindings:
            self._bindings[binding.source].append(binding)
        self._routes: dict[tuple[str, str | None], Route] = {}

    def destinations(self, exchange: str) -> set[str]:
        return {binding.destination for binding in self._bindings[exchange]}

    def dead_letter_route(self, name: str) -> Route:
        rules = self.queues.get(name, QueueRules())
        if rules.dead_letter_exchange is None:
            return Route()
        if not rules.dead_letter_exchange and rules.dead_letter_key is None:
            route = Route()
            for key in self._keys_of_arrivals(name) - {name}:
                self._add_named_queue(key, route)
            return route
        return self.route(rules.dead_letter_exchange, rules.dead_letter_key)

    def _keys_of_arrivals(self, name: str) -> set[str]:
        """Return the routing keys with which messages can arrive in a queue, as far as they may name another."""
        keys: set[str] = set()
        for binding in self.vhost.bindings:
            if binding.destination_type == "queue" and binding.destination == name:
                exchange = self._exchanges.get(binding.source)
                is_direct = exchange is not None and exchange.type == "direct"
                keys.update([binding.routing_key] if is_direct else filter(self._is_lasting, self.queues))
        return keys

    def _add_named_queue(self, name: str, route: Route) -> None:
        """Add the step through the default exchange."""
        if self._is_lasting(name):
            route.steps.add(f"the queue {name}")
            route.queues.add(name)
        elif name in self.queues:
            route.temporary_queues.add(name)

    def route(self, exchange: str, key: str | None) -> Route:
        """Return where a message may go. A `key` of None stands for any routing key."""
        if (exchange, key) not in self._routes:
            route = Route()
            if exchange:
                self._follow(exchange, key, route, seen=set())
            elif key is not None:
                self._add_named_queue(key, route)
            self._routes[exchange, key] = route
        return self._routes[exchange, key]

    def _follow(self, name: str, key: str | None, route: Route, seen: set[str]) -> None:
        waiting = [name]
        while waiting:
            exchange = self._exchanges.get(waiting.pop())
            if exchange is None or exchange.name in seen:
                continue
            seen.add(exchange.name)
            route.steps.add(f"the {exchange.type} exchange {exchange.name}")
            if exchange.alternate:
                route.steps.add(f"{exchange.alternate} as the alternate exchange of {exchange.name}")
                waiting.append(exchange.alternate)
            for binding in self._bindings[exchange.name]:
                cannot_match = exchange.type == "direct" and key not in (None, binding.routing_key)
                is_to_queue = binding.destination_type == "queue"
                if cannot_match:
                    continue
                if is_to_queue and not self._is_lasting(binding.destination):
                    route.temporary_queues.add(binding.destination)
                    continue
                step = _describe(binding, exchange.type)
                route.steps.add(step)
                route.bindings.add(step)
                if exchange.type == "headers":
                    route.matched_headers.update(binding.arguments)
                    route.typed_headers.update(_typed_headers(binding))
                if is_to_queue:
                    route.queues.add(binding.destination)
                else:
                    waiting.append(binding.destination)

    def _is_lasting(self, name: str) -> bool:
        return name in self.queues and not self.queues[name].is_temporary

    def reached_from(self, exchange: str) -> set[str]:
        """Return the queues that an exchange's messages can reach, also as dead letters."""
        return {name for first in self.route(exchange, None).queues for name in self.chain(first)}

    def chain(self, name: str) -> list[str]:
        """Return a queue, and then all that its messages can reach by being dead-lettered."""
        reached = [name]
        seen = {name}
        for each in reached:  # the loop also visits the appended names
            following = sorted(self.dead_letter_route(each).queues - seen)
            reached += following
            seen.update(following)
        return reached


def _typed_headers(binding: Binding) -> Iterator[str]:
    with_x = str(binding.arguments.get("x-match")).endswith("-with-x")
    for name, value in binding.arguments.items():
        is_compared = value is not None and (with_x or not name.startswith("x-"))
        if is_compared and (not isinstance(value, str) or _NUMBER_OR_BOOLEAN.fullmatch(value)):
            yield name


def _describe(binding: Binding, exchange_type: str) -> str:
    text = f"the binding of {binding.destination} to {binding.source}"
    if exchange_type == "fanout":
        return text
    if exchange_type == "headers":
        return f"{text} by {dict(sorted(binding.arguments.items()))}"
    return f"{text} by {binding.routing_key!r}"
