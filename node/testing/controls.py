"""The operations behind the HTTP routes of `plait serve --testing`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any

import trio

from cluster.catalogue.machine import Result
from cluster.catalogue.topics import Topic
from node.broker.overview.results import Destination
from node.node import Node
from node.partition.browse.cursor import PeekQuery
from node.state.transactions import Transactions
from node.testing import clock, contents
from node.testing.duplicates import Duplicates
from node.testing.event_log import EventLog
from node.testing.faults import Fault, Faults
from node.testing.faulty_meter import FaultyMeter
from node.testing.isolation import IsolatingNetwork
from node.testing.journal import Journal
from plait.wire.batch import Record
from plait.wire.errors import NotFound, PlaitError
from replication.machine.interface import Entry
from replication.runtime.environment import NS_PER_MS, Environment

POLL_MS = 20
"""Also how long a queue must stay drained, so that a publish without a confirmation can arrive."""
UNACKED_LISTED = 5


class Controls:
    """Implements `Tap`. The node must get `clock` and `peer_network`. Call `start` before clients can connect."""

    node: Node
    peer_network: IsolatingNetwork

    def __init__(
        self,
        environment: Environment,
        definitions: contents.Definitions,
        journal: Journal,
        open_log: Callable[[str], EventLog],
        restart: Callable[[], None],
    ) -> None:
        """`restart` replaces the process, shortly after it has returned."""
        self.clock = clock.MovableClock(environment.clock, open_log("clock"))
        self.faults = Faults(open_log("faults"))
        self.journal = journal
        self.restart = restart
        self._names = open_log("names")
        """Names that have existed since the last reset. The pytest plugin checks faults against them."""
        self._definitions = definitions
        self._duplicates = Duplicates(self.faults)
        self._moving_time = trio.Lock()

    async def start(self, node: Node, is_restart: bool) -> None:
        self.node = node
        node.broker.new_meter = partial(FaultyMeter, self.faults)
        self._duplicates.install(node.broker)
        self.clock.attach(node)
        self._record_names()
        if not is_restart:
            await contents.create(node.broker, self._definitions)

    def _record_names(self) -> None:
        metadata, temporary = self.node.metadata, self.node.broker.temporary
        on_change, defer = metadata.on_change, temporary.defer

        def record_change(result: Result | None) -> None:
            if result is not None and isinstance(result.value, Topic):
                self._names.append(result.value.name)
            on_change(result)

        def record_temporary(key: str, create: Callable[[], Awaitable[None]]) -> bool:
            self._names.append(key)  # it may never enter the catalogue
            return defer(key, create)

        metadata.on_change = record_change
        setattr(temporary, "defer", record_temporary)  # noqa: B010

    def inject(self, fault: Fault) -> None:
        self.faults.add(fault)
        with suppress(NotFound):  # it may be older than the last reset
            self._names.append(*self.find(fault.namespace, fault.name))

    def before_apply(self, topic: Topic, partition: int, entry: Entry, transactions: Transactions) -> None:
        transactions.on_aborted = partial(self.journal.abort, topic.groups[partition])
        self.journal.add(topic, partition, entry)

    def split_ack(self, key: str, group: int, command: list[Any]) -> tuple[list[Any], list[Any]] | None:
        return self._duplicates.split_ack(key, group, command)

    async def advance_time(self, duration_ms: int) -> None:
        async with self._moving_time:
            await clock.advance(self.node, self.clock, duration_ms)

    async def reset(self, namespaces: Collection[str] | None) -> None:
        self.faults.reset()
        await contents.delete(self.node.broker, namespaces)
        async with self._moving_time:
            await clock.rewind(self.node, self.clock)
        self.journal.clear()
        self._names.truncate()
        if namespaces is None or "" in namespaces:
            await contents.create(self.node.broker, self._definitions)

    def find(self, namespace: str, name: str) -> list[str]:
        """Return the keys of a name in the namespace and in the default one. Raises NotFound."""
        catalogue = self.node.metadata.catalogue
        keys = [key for key in _keys(namespace, name) if catalogue.topic(key) is not None or self.journal.has(key)]
        if not keys:
            raise NotFound(f"there is no queue or topic {name!r:.300}; for an exchange or SNS topic, name a queue")
        return keys

    def published(self, key: str) -> list[tuple[int, Record]]:
        """Return (partition, record) in the order of storing, without open and aborted transactions."""
        hidden = {each.group.group: each.state.transactions for each in self.node.replicas.all_partitions()}

        def is_visible(group: int, offset: int) -> bool:
            transactions = hidden.get(group)
            return transactions is None or offset not in transactions.held

        return list(self.journal.records(key, is_visible))

    async def destinations(self) -> list[Destination]:
        return (await self.node.broker.overview.get(is_fresh=True).wait()).destinations

    async def unacked(self, key: str, subscription: str, partitions: int) -> list[Record]:
        """Return the first leased messages of a queue or shared subscription."""
        found: list[Record] = []
        query = PeekQuery(subscription, "offset", 0, 0, UNACKED_LISTED, "leased", "", None, 0, (1 << 63) - 1)
        for number in range(partitions):
            with suppress(PlaitError):
                page = await self.node.broker.reader.peek(key, number, query).wait()
                found += [Record(m.offset, m.timestamp_ms, m.key, m.value, m.headers) for m in page.messages]
        return found[:UNACKED_LISTED]

    async def wait_until_drained(self, namespace: str, name: str, timeout_ms: int, ignores_delayed: bool) -> str:
        """Return "", or after the timeout what is left."""
        until_ns, drained_at = self.clock.monotonic_ns() + timeout_ms * NS_PER_MS, None
        while True:
            found = [each for each in await self.destinations() if each.name in _keys(namespace, name)]
            left = "; ".join(filter(None, (_left(each, ignores_delayed) for each in found)))
            left = left if found else "there is no such queue or topic"
            counts = None if left else [(each.published, each.consumed) for each in found]
            if (counts is not None and counts == drained_at) or self.clock.monotonic_ns() >= until_ns:
                return left
            drained_at = counts
            await self.clock.sleep_ms(POLL_MS)


def _keys(namespace: str, name: str) -> list[str]:
    return [f"{namespace}.{name}", name] if namespace else [name]


def _left(destination: Destination, ignores_delayed: bool) -> str:
    if destination.backlog is None or destination.unavailable_partitions:
        return "a partition has no leader"
    if destination.kind == "topic" and destination.records and not destination.subscriptions:
        return "it has messages, but no consumer group or subscription"
    left = []
    for each in destination.subscriptions if destination.kind == "topic" else [destination]:
        backlog = (each.backlog or 0) - ((each.delayed or 0) if ignores_delayed else 0)
        if backlog or each.dead_letters:
            figures = f"backlog {each.backlog}, unacked {each.leased or 0}, delayed {each.delayed or 0}"
            waiting = f", dead letters on their way {each.dead_letters}" if each.dead_letters else ""
            reader = "" if each is destination else f"{each.name} has "
            left.append(f"{reader}{figures}{waiting}, consumers {each.consumers or 0}")
    return "; ".join(left)
