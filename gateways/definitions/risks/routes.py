"""Finds the messages and dead letters that would lose a route if the definitions `after` replaced `before`.

Each exchange is compared on its own. If every exchange still passes a message to each queue and exchange that it
did, then every path through several of them is kept too. One difference is allowed: a message that used to go to
the alternate exchange may now match a new binding instead, provided that it still reaches a queue.

Bindings are compared through *samples*: a few made-up messages that stand for all that a binding matches.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

from cluster.catalogue.topics import Topic
from cluster.exchanges.binding import Binding
from cluster.exchanges.consistent_hash import CONSISTENT_HASH
from cluster.exchanges.matchers import HeaderValues, expected_headers, needs_all_headers
from cluster.exchanges.routing import route
from cluster.exchanges.table import DEFAULT_EXCHANGE, Exchange
from cluster.model.topic_settings import QueueSettings
from gateways.definitions.places import Note, Place
from gateways.definitions.risks.comparison import kept_subscriptions, kept_topics
from gateways.definitions.state import State
from gateways.sqs.sns.resources import is_same
from gateways.sqs.sns.subscriptions import ATTRIBUTES_SCOPE, SCOPE
from node.broker.exchanges.dead_letter_router import exchange_owner, reachable_bindings, reachable_exchanges
from node.broker.exchanges.routing import find_destinations
from node.broker.exchanges.sns import FILTER, RAW
from plait.common.plural import listing

UNUSED_WORD = "\0"
"""A word for sample routing keys that only a wildcard matches."""
WORDS_PER_HASH_SIGN = (0, 1, 256)
"""How many words replace a "#" in sample keys. 256 is too many for any pattern without a "#" to match."""
HASH_SIGNS_MAX = 4
"""A pattern with more "#" than this gets no samples."""


class Sample(NamedTuple):
    """A message that has only what a binding asks for."""

    routing_key: str
    headers: HeaderValues


class DeadLetterRoute(NamedTuple):
    targets: frozenset[str]
    """The keys of the queues and topics that some dead letter can reach."""
    is_certain: bool
    """Whether every dead letter reaches them all."""


def lost_routes(before: State, after: State) -> Iterator[Note]:
    for binding in before.tables.exchanges.bindings:
        yield from _compare_binding(before, after, binding)
    vhosts = {vhost.name for vhost in before.tables.vhosts.all()}
    vhosts |= {exchange.vhost for exchange in before.tables.exchanges.declared()}
    for vhost in sorted(vhosts):
        for exchange in before.tables.exchanges.all(vhost):
            # Unlike `all`, `find` includes an alternate exchange that a policy gives.
            with_policy = before.tables.exchanges.find(vhost, exchange.name)
            yield from _compare_alternate(before, after, with_policy)

    old_routes = DeadLetterRoutes(before)
    new_routes = DeadLetterRoutes(after)
    for place, old, new in kept_topics(before, after):
        yield from _compare_dead_letters(place, old, new, old_routes, new_routes)
    for place, old_settings, new_settings in kept_subscriptions(before, after):
        if _loses_target(before, after, old_settings.dead_letter, new_settings.dead_letter):
            yield Note(place, f"would no longer send its dead letters to {old_settings.dead_letter!r}")


# Bindings


def _compare_binding(before: State, after: State, binding: Binding) -> Iterator[Note]:
    if not _has_destination(before, binding):
        return
    place = before.names.place_in_vhost(binding.vhost, "exchanges", binding.source)
    destination = f"{binding.to} {binding.destination!r}"
    if not _has_destination(after, binding) or not _exists_or_is_covered(after, binding):
        key = f" with the key {binding.routing_key!r}" if binding.routing_key else ""
        yield Note(place, f"would no longer route messages{key} to {destination}")
    elif binding.is_plain:  # a binding to a queue without a key or arguments can be an SNS subscription
        for problem in _compare_sns_attributes(before, after, binding):
            yield Note(place, f"would {problem} for {destination}")


def _has_destination(state: State, binding: Binding) -> bool:
    """Return whether a binding's destination exists. A binding that is an SNS subscription outlives its queue."""
    return binding.to == "exchange" or state.catalogue.topic(binding.destination) is not None


def _exists_or_is_covered(state: State, binding: Binding) -> bool:
    """Return whether `state` has this binding, or another that covers it.

    A binding covers another if it has the same destination, and matches all of its samples.
    """
    exchanges = state.tables.exchanges
    if exchanges.bindings.has(binding):
        return True
    source = exchanges.get(binding.vhost, binding.source)
    if source is None or source.matching == CONSISTENT_HASH:
        return False
    matcher = exchanges.bindings.matcher(source.vhost, source.name, source.matching)
    matches_per_sample = []  # for each sample, the bindings that would take it to the same destination
    for sample in _samples(source, binding):
        matching = matcher.match(sample.routing_key, sample.headers)
        matches_per_sample.append(
            {other.key() for other in matching if other.destination_key == binding.destination_key}
        )
    if not matches_per_sample:  # the pattern is too complex to tell
        return False
    covering_bindings = set.intersection(*matches_per_sample)
    return bool(covering_bindings)


def _samples(source: Exchange, binding: Binding) -> list[Sample]:
    """Return messages that stand for all that a binding matches, or none if its pattern is too complex."""
    if source.matching == "direct":
        return [Sample(binding.routing_key, {})]
    if source.matching == "topic":
        return [Sample(key, {}) for key in _sample_keys(binding.routing_key)]
    if source.matching != "headers":  # such as fanout, where one arbitrary message stands for all
        return [Sample(UNUSED_WORD, {})]
    headers = dict(expected_headers(binding))
    if needs_all_headers(binding):
        return [Sample(UNUSED_WORD, headers)]
    return [Sample(UNUSED_WORD, {name: value}) for name, value in headers.items()]


def _sample_keys(pattern: str) -> Iterator[str]:
    """Yield routing keys that match a topic pattern, one for each way to fill in its wildcards."""
    words = pattern.split(".")
    if words.count("#") > HASH_SIGNS_MAX:
        return
    keys: list[list[str]] = [[]]  # each as its words so far
    for word in words:
        if word == "#":
            endings = [[UNUSED_WORD] * count for count in WORDS_PER_HASH_SIGN]
        elif word == "*":
            endings = [[UNUSED_WORD]]
        else:
            endings = [[word]]
        keys = [key + ending for key, ending in product(keys, endings)]
    for key in keys:
        yield ".".join(key)


def _compare_sns_attributes(before: State, after: State, binding: Binding) -> Iterator[str]:
    """Yield the harmful changes to the SNS subscription that a binding stands for, as phrases after "would"."""
    owner = binding.vhost, binding.source, binding.destination
    defaults = {RAW: "true", SCOPE: ATTRIBUTES_SCOPE}  # how a binding without these attributes behaves
    old = {**defaults, **before.tables.exchanges.attributes.get(owner)}
    new = {**defaults, **after.tables.exchanges.attributes.get(owner)}
    if FILTER in new:  # removing a filter loses nothing
        has_same_filter = is_same(old.get(FILTER), new[FILTER]) and old[SCOPE] == new[SCOPE]
        if not has_same_filter:
            yield "filter out other messages"
    if old[RAW] != new[RAW]:
        yield f"change the format of the messages ({RAW})"
    if _loses_target(before, after, old.get("dead_letter"), new.get("dead_letter")):
        yield f"lose the dead-letter queue {old['dead_letter']!r}"


def _compare_alternate(before: State, after: State, old: Exchange) -> Iterator[Note]:
    exchanges = after.tables.exchanges
    new = exchanges.get(old.vhost, old.name)
    if new is None or not old.alternate:
        return
    place = before.names.place_in_vhost(old.vhost, "exchanges", old.name)
    if not reachable_queues(before, place.namespace, old.alternate):  # those messages were dropped anyway
        return
    if new.alternate != old.alternate or not reachable_queues(after, place.namespace, new.alternate):
        yield Note(place, f"would drop or divert what it sends to its alternate exchange {old.alternate!r}")
        return
    # Messages that match a new binding no longer go to the alternate. If that binding leads to another exchange,
    # check that they still reach a queue.
    for binding in exchanges.bindings.from_exchange(new.vhost, new.name):
        if binding.to == "exchange" and not before.tables.exchanges.bindings.has(binding):
            routes = [route(exchanges, new, [key], headers) for key, headers in _samples(new, binding)]
            if not routes or not all(routed.destinations for routed in routes):
                yield Note(
                    place,
                    f"would pass messages to {binding.destination!r}, which may drop them, "
                    f"in place of its alternate exchange {old.alternate!r}",
                )


def reachable_queues(state: State, namespace: str, exchange: str) -> frozenset[str]:
    bindings = reachable_bindings(state.catalogue, namespace, exchange)
    return frozenset(
        binding.destination for binding in bindings if binding.to == "queue" and _has_destination(state, binding)
    )


def queues_with_new_routes(before: State, after: State, namespace: str, exchange: str) -> set[str]:
    """Return the queues to which an exchange may pass messages that did not reach them before."""
    queues = set(reachable_queues(after, namespace, exchange) - reachable_queues(before, namespace, exchange))
    for binding in reachable_bindings(after.catalogue, namespace, exchange):
        if _exists_or_is_covered(before, binding):
            continue
        if binding.to == "queue":
            queues.add(binding.destination)
        else:
            queues |= reachable_queues(after, namespace, binding.destination)
    for new in reachable_exchanges(after.catalogue, namespace, exchange):
        old = before.tables.exchanges.get(new.vhost, new.name)
        if new.alternate and (old is None or old.alternate != new.alternate):
            queues |= reachable_queues(after, namespace, new.alternate)
    return queues


# Dead letters


class DeadLetterRoutes:
    """Finds where each queue's dead letters go.

    Many queues share a dead-letter exchange, so its destinations are looked up once.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._reachable: dict[tuple[str, str], frozenset[str]] = {}

    def of(self, queue: Topic) -> DeadLetterRoute:
        catalogue = self._state.catalogue
        settings = queue.settings
        assert isinstance(settings, QueueSettings)
        if settings.dead_letter and catalogue.topic(settings.dead_letter):
            return DeadLetterRoute(frozenset([settings.dead_letter]), is_certain=True)
        exchange = settings.dead_letter_exchange
        if exchange is None:
            return DeadLetterRoute(frozenset(), is_certain=True)

        namespace, name = exchange_owner(catalogue, queue.name)
        keys = [settings.dead_letter_routing_key or ""]
        if settings.dead_letter_routing_key is None:
            # Each dead letter keeps the routing key with which it reached this queue. That key is the queue's name
            # if the message came through the default exchange, and otherwise matches one of the queue's bindings.
            keys = [
                name,
                *(binding.routing_key for binding in self._state.tables.exchanges.bindings.to_queue(queue.name)),
            ]
        routed = find_destinations(catalogue, namespace, exchange, keys, {})
        if routed is None:  # the exchange does not exist
            return DeadLetterRoute(frozenset(), is_certain=True)
        # All dead letters take the same route if they have one routing key, and no exchange looks at headers.
        is_certain = len(keys) == 1 and not routed.reads_headers
        if is_certain or exchange == DEFAULT_EXCHANGE:
            return DeadLetterRoute(frozenset(topic.name for topic in routed.topics), is_certain)
        # The route depends on the message, so count every queue that the exchange can reach.
        if (namespace, exchange) not in self._reachable:
            self._reachable[namespace, exchange] = reachable_queues(self._state, namespace, exchange)
        return DeadLetterRoute(self._reachable[namespace, exchange], is_certain=False)


def _compare_dead_letters(
    place: Place, old: Topic, new: Topic, old_routes: DeadLetterRoutes, new_routes: DeadLetterRoutes
) -> Iterator[Note]:
    if not isinstance(old.settings, QueueSettings) or not isinstance(new.settings, QueueSettings):
        return
    old_route = old_routes.of(old)
    new_route = new_routes.of(new)
    is_redirected = _dead_letter_address(old.settings) != _dead_letter_address(new.settings)
    lost = old_route.targets - new_route.targets
    # With an uncertain new route, some dead letters may miss even a target that is still reachable.
    if is_redirected and not new_route.is_certain:
        lost = old_route.targets
    if lost:
        yield Note(
            place, f"would no longer send all its dead letters to {listing(sorted(lost))}", tuple(sorted(lost))
        )
        return
    # If the queue that `dead_letter` names does not exist, dead letters are kept until it does. So even such a
    # setting must not be removed, unless another route is sure to take them.
    has_sure_destination = new.settings.dead_letter or (new_route.targets and new_route.is_certain)
    if old.settings.dead_letter and not has_sure_destination:
        yield Note(place, f"would drop the dead letters that now wait for {old.settings.dead_letter!r}")


def _dead_letter_address(settings: QueueSettings) -> tuple[str | None, ...]:
    return settings.dead_letter, settings.dead_letter_exchange, settings.dead_letter_routing_key


def _loses_target(before: State, after: State, old: str | None, new: str | None) -> bool:
    """Return whether dead letters lose their queue if the setting `dead_letter` changes from `old` to `new`."""
    if old is None:
        return False
    # Dead letters wait for a missing queue. Correcting its name loses nothing, but unsetting it drops them.
    if before.catalogue.topic(old) is None:
        return new is None
    return new != old or after.catalogue.topic(old) is None
