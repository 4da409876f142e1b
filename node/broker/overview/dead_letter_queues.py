"""Finds the queues in which messages are meant to wait without a consumer: dead-letter queues and retry queues."""

from __future__ import annotations

from collections import defaultdict

from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings
from node.broker.exchanges.dead_letter_router import exchange_owner, reachable_bindings
from node.broker.exchanges.routing import find_destinations
from node.broker.overview.stuck import DEAD_LETTERS, MAY_DELAY, RETRY_DELAY
from replication.runtime.environment import Clock
from replication.runtime.pacing import paced

CACHE_NS_PER_QUEUE = 200_000
"""How long a result outlives a change of the catalogue, so that many creates do not repeat the search."""

Route = tuple[str, str, str | None]
"""The namespace, name and routing key of a dead-letter exchange."""


class DeadLetterQueues:
    def __init__(self, catalogue: Catalogue, clock: Clock) -> None:
        self._catalogue = catalogue
        self._clock = clock
        self._codes: dict[str, str] = {}
        self._version = self._expires_ns = -1

    async def codes(self) -> dict[str, str]:
        """Return the code that replaces "no_consumers" for each such queue."""
        version = self._catalogue.version
        if version != self._version and self._clock.monotonic_ns() >= self._expires_ns:
            queues = list(self._catalogue.topics("queue"))
            self._codes, self._version = await _Search(self._catalogue, self._clock).run(queues), version
            self._expires_ns = self._clock.monotonic_ns() + len(queues) * CACHE_NS_PER_QUEUE
        return self._codes


class _Search:
    """One pass over the queues. It follows each distinct route once, however many queues share it."""

    def __init__(self, catalogue: Catalogue, clock: Clock) -> None:
        self._catalogue = catalogue
        self._clock = clock
        self._exchanges = catalogue.definitions.exchanges
        self._reachable: dict[tuple[str, str], frozenset[str]] = {}
        self._on_a_route: set[tuple[str, str]] = set()
        """The virtual host and name of each exchange that dead letters can pass."""

    async def run(self, queues: list[Topic]) -> dict[str, str]:
        catalogue = self._catalogue
        sources: defaultdict[Route, list[str]] = defaultdict(list)
        async for queue in paced(self._clock, queues):
            if route := self._route(queue):
                sources[route].append(queue.name)
        targets = {route: await self._targets(route) async for route in paced(self._clock, sources)}
        routed: set[str] = set()
        for found in {found for route, found in targets.items() if len(sources[route]) > 1}:
            routed |= found
        async for route in paced(self._clock, sources):
            if len(sources[route]) == 1:  # a queue that requeues to itself is not a dead-letter queue
                routed |= targets[route] - {*sources[route]}
        of_sns = set(self._exchanges.attributes.values_of("dead_letter"))
        codes = {}
        async for queue in paced(self._clock, queues):
            name, settings = queue.name, queue.settings
            assert isinstance(settings, QueueSettings)
            is_named = catalogue.dead_letter_sources(name) or catalogue.subscriptions.dead_letter_sources(name)
            route = self._route(queue)
            expires = settings.message_ttl_ms is not None and settings.expired == "dead-letter"
            if not (is_named or name in of_sns or (name in routed and not self._has_publishers(name))):
                if expires and (route or settings.dead_letter):
                    codes[name] = MAY_DELAY
                continue
            # A policy for all queues also gives the dead-letter queue an exchange, which leads back to it.
            passes_on = settings.dead_letter or (route and targets[route] and name not in targets[route])
            if not passes_on:
                codes[name] = DEAD_LETTERS
            elif expires:
                codes[name] = RETRY_DELAY
        return codes

    def _route(self, queue: Topic) -> Route | None:
        settings = queue.settings
        if not isinstance(settings, QueueSettings) or settings.dead_letter_exchange is None:
            return None
        namespace, name = exchange_owner(self._catalogue, queue.name)
        key = settings.dead_letter_routing_key
        if key is None and not any(self._exchanges.bindings.to_queue(queue.name)):
            key = name  # dead letters keep their key, and only the default exchange leads to this queue
        return namespace, settings.dead_letter_exchange, key

    async def _targets(self, route: Route) -> frozenset[str]:
        """Return where dead letters can go. Without a fixed routing key, any binding may match."""
        namespace, exchange, key = route
        if (namespace, exchange) not in self._reachable:
            self._reachable[namespace, exchange] = await self._follow_bindings(namespace, exchange)
        found = None if key is None else find_destinations(self._catalogue, namespace, exchange, [key], {})
        if found is None or found.reads_headers:
            return self._reachable[namespace, exchange]
        return frozenset(each.name for each in found.topics)

    async def _follow_bindings(self, namespace: str, start: str) -> frozenset[str]:
        queues = set[str]()
        async for each in paced(self._clock, reachable_bindings(self._catalogue, namespace, start)):
            self._on_a_route.add((each.host, each.source))
            if each.to == "queue":
                queues.add(each.destination)
        return frozenset(queues)

    def _has_publishers(self, queue: str) -> bool:
        """A queue that another exchange also feeds is a work queue, to which delayed messages return."""
        bindings = self._exchanges.bindings.to_queue(queue)
        return any((each.host, each.source) not in self._on_a_route for each in bindings)
