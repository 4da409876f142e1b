"""Consumers that read topics from their node's replica, as Kafka consumers with `client.rack` do."""

from __future__ import annotations

from dataclasses import dataclass, field

import trio

from node.broker.kafka.topic_logs import FetchOptions, PartitionFetch
from node.partition.reading.fetch import Fetched
from plait.wire.batch import iterate
from plait.wire.errors import OffsetOutOfRange
from tests.sim.cluster.gateways.partition_log import PartitionLog
from tests.sim.cluster.gateways.workload import Client, Workload

FETCH_BYTES = 100_000
WAIT_MS = 500
PAUSE_S = 0.3


@dataclass
class _Position:
    """A consumer's progress in one topic."""

    log: PartitionLog
    offset: int = 0
    records: list[tuple[int, bytes]] = field(default_factory=list)


@dataclass
class _Consumer:
    uncommitted: bool
    positions: list[_Position]


class FollowerReads:
    """Nodes take turns with the consumers, so a follower also gets offsets that it has not reached yet."""

    def __init__(self, load: Workload, consumers: int) -> None:
        self._load = load
        self._topics = [log for log in load.logs.values() if not log.state.is_queue]
        self._idle = [
            _Consumer(number % 2 == 1, [_Position(log) for log in self._topics]) for number in range(consumers)
        ]

    async def run(self, client: Client) -> None:
        while self._topics and not self._load.healed.is_set():
            consumer = self._idle.pop(client.random.randrange(len(self._idle)))
            try:
                await self._fetch(client, consumer)
            finally:
                self._idle.append(consumer)
            await trio.sleep(client.random.uniform(0, PAUSE_S))

    async def finish(self, clients: list[Client]) -> None:
        """Read to the end on every node, and compare with the final logs."""
        for client, consumer in zip(clients, self._idle, strict=True):
            while any(each.offset < len(each.log.values) for each in consumer.positions):
                await self._fetch(client, consumer)
                await client.think()
            for position in consumer.positions:
                self._check(position, consumer.uncommitted)

    def _check(self, position: _Position, uncommitted: bool) -> None:
        log = position.log
        expected = [
            (offset, value)
            for offset, value in enumerate(log.values)
            if uncommitted or offset not in log.state.transactions.aborted
        ]
        if position.records != expected:
            wrong = sorted(set(position.records) ^ set(expected)) or "the order"
            self._load.broken(f"{log.name}: a consumer with {uncommitted=} differs from the log in {wrong}")

    async def _fetch(self, client: Client, consumer: _Consumer) -> None:
        max_bytes = client.random.choice((200, FETCH_BYTES, FETCH_BYTES))
        fetches = [
            PartitionFetch(each.log.name, 0, each.offset, max_bytes, nearest=True) for each in consumer.positions
        ]
        local = [_is_follower_read(client, fetch) for fetch in fetches]
        await client.broker.logs.fetch_many(fetches, FetchOptions(1, FETCH_BYTES, WAIT_MS, consumer.uncommitted))
        for position, fetch, is_local in zip(consumer.positions, fetches, local, strict=True):
            if isinstance(fetch.result, OffsetOutOfRange):
                self._load.broken(f"{fetch.name}: a consumer would lose its position: {fetch.result}")
            if not isinstance(fetch.result, Fetched):
                continue
            count = self._take(position, fetch.result, consumer.uncommitted)
            if is_local and count:
                self._load.reached(f"follower served read_{'un' if consumer.uncommitted else ''}committed")
            if is_local and count < position.offset - fetch.offset:
                self._load.reached("follower skipped aborted records")

    def _take(self, position: _Position, fetched: Fetched, uncommitted: bool) -> int:
        """Return the number of new records."""
        state = position.log.state
        end = state.next_offset if uncommitted else state.last_stable_offset
        if fetched.next_offset > end:
            self._load.broken(f"{position.log.name}: read up to {fetched.next_offset}, but it ends at {end}")
        records = [each for batch in fetched.batches for each in iterate(batch) if each.offset >= position.offset]
        position.records += [(each.offset, bytes(each.value)) for each in records]
        position.offset = fetched.next_offset
        return len(records)


def _is_follower_read(client: Client, fetch: PartitionFetch) -> bool:
    replica = client.life.replicas.get(client.group_of(fetch.name))
    return replica is not None and replica.is_current_follower() and fetch.offset <= replica.state.next_offset
