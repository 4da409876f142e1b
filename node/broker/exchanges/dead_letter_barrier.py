"""Lets a read of a queue wait for the dead letters that are on their way to it.

RabbitMQ passes a dead letter on before its queue answers the next request, so a client finds it with its first
basic.get. Here the move takes further commits. The reader waits for them, so a publish or a reject pays nothing.

A *source* is a queue whose dead-letter exchange leads to the queue that is read. The wait never fails the read: it
leaves out a source that is unavailable or whose dead letters are blocked, and ends after WAIT_MS.
"""

from __future__ import annotations

from contextlib import suppress

import trio

from cluster.catalogue.dead_letter_index import route_key
from cluster.catalogue.topics import Topic
from cluster.exchanges.table import DEFAULT_EXCHANGE
from node.broker.exchanges.dead_letter_router import exchange_leads_to
from node.broker.service import BrokerContext, BrokerService, spawned
from node.rpc.queues import PendingDeadLettersRpc
from plait.wire.errors import PlaitError
from replication.runtime.promise import Promise, all_of

WAIT_MS = 2_000
POLL_MS = 2
SOURCES_MAX = 16
"""A read asks only this many source partitions, the newest ones, so that its cost is bounded."""


class DeadLetterBarrier(BrokerService):
    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self._sources: dict[str, list[int]] = {}
        """The Raft groups of each queue's sources, as of `_version` of the catalogue."""
        self._version = -1

    def wait(self, key: str, name: str) -> Promise[None] | None:
        """Wait for the dead letters that the sources have now. Return None if the queue has no sources.

        `name` is the queue's name within its namespace.
        """
        queue = self._catalogue.topic(key)
        if queue is None:
            return None
        if self._version != self._catalogue.version:
            self._version = self._catalogue.version
            self._sources.clear()
        if key not in self._sources:
            self._sources[key] = self._find_sources(queue, name)
        groups = self._sources[key]
        if not groups:
            return None
        unavailable = self._metadata.outages.unavailable(groups)
        available = [group for index, group in enumerate(groups) if index not in unavailable]
        return all_of([self._wait_for(group, queue.groups[0]) for group in available])

    def _find_sources(self, queue: Topic, name: str) -> list[int]:
        routes = {route_key(exchange, None) for exchange in self._exchanges_to(queue)}
        routes.add(route_key(DEFAULT_EXCHANGE, name))
        candidates = self._catalogue.newest_on_dead_letter_routes(routes, SOURCES_MAX)
        # A route's key has no namespace, so a candidate may use another namespace's exchange of the same name.
        sources = [source for source in candidates if exchange_leads_to(self._catalogue, source, queue.name)]
        groups = [group for source in sources for group in source.groups]
        return groups[-SOURCES_MAX:]

    def _exchanges_to(self, queue: Topic) -> set[str]:
        """Return the names of the exchanges from which bindings lead to the queue."""
        bindings = self._catalogue.definitions.exchanges.bindings
        found: set[tuple[str, str]] = set()
        to_follow = bindings.to_queue(queue.name)
        while to_follow:
            binding = to_follow.pop()
            if (binding.vhost, binding.source) not in found:
                found.add((binding.vhost, binding.source))
                to_follow += bindings.to_exchange(binding.vhost, binding.source)
        return {exchange for _, exchange in found}

    @spawned("dead-letter-barrier")
    async def _wait_for(self, source: int, target: int) -> None:
        until_ms: int | None = (
            None  # later dead letters are not awaited, or a steady flow would never end the wait
        )
        with suppress(PlaitError), trio.move_on_after(WAIT_MS / 1_000):
            while True:
                pending = await self._rpc.call(source, PendingDeadLettersRpc(target)).wait()
                if until_ms is None and not pending.is_over_limit:
                    until_ms = pending.now_ms
                if until_ms is not None and (pending.oldest_ms is None or pending.oldest_ms > until_ms):
                    return
                await self._clock.sleep_ms(POLL_MS)
