"""Readers of new stream subscriptions commit pending starts and offsets in any order, and the broker
resolves the pending starts.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING

from node.broker.consume.subscriptions import UNKNOWN_SEEK
from node.broker.facade import Broker
from plait.wire.batch import BatchBuilder
from plait.wire.errors import PlaitError
from plait.wire.native.pending import LOG_TIME, OFFSET, TIMESTAMP, pending_start
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED, Client, Workload, surely, until

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

TOPIC = "events"
COMMITS_EACH = 6
RECORDS = 40
TIMESTAMP_STEP_MS = 10
COMMITTED_FROM = 1_000
"""Committed offsets begin here, so that they differ from resolved ones."""
STARTS = {
    **{pending_start(OFFSET, at): min(at, RECORDS) for at in range(RECORDS + 5)},
    **{pending_start(TIMESTAMP, at * TIMESTAMP_STEP_MS - 1): min(at, RECORDS) for at in range(RECORDS + 5)},
    **{pending_start(LOG_TIME, at): 0 for at in range(0, 200, 20)},
    **{pending_start(LOG_TIME, 1 << at): RECORDS for at in range(50, 60)},
}
"""The offset that each pending start stands for."""


class PendingStarts(Workload):
    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self.declare(TOPIC, {}, is_queue=False)
        self._numbers = count(1)
        self._commits = 0
        self._sent: dict[str, set[int]] = defaultdict(set)
        self._known: dict[str, set[int]] = defaultdict(set)
        """By subscription: the values that were read, and the offsets that were committed."""

    @property
    def acknowledged(self) -> int:
        return self._commits

    async def prepare(self, broker: Broker) -> None:
        builder = BatchBuilder(0)
        for offset in range(RECORDS):
            builder.append(b"setup %d" % (offset + 1), timestamp_ms=offset * TIMESTAMP_STEP_MS)
        await broker.publisher.publish(TOPIC, 0, builder.build(), "setup", -1, ACKNOWLEDGED).wait()

    async def run(self, client: Client) -> None:
        await until(lambda: client.knows(TOPIC))
        while not self.healed.is_set():
            number = next(self._numbers)
            name, is_offset = f"s{number // COMMITS_EACH}", client.random.random() < 0.1
            value = COMMITTED_FROM + number if is_offset else client.random.choice(list(STARTS))
            self._sent[name].add(value)
            with suppress(PlaitError):
                await client.broker.offsets.commit(name, TOPIC, [(0, value)]).wait()
                self._commits += 1
                self._known[name] |= {value} if is_offset else set()
                await self._check(client, name)
            await client.think()

    async def _check(self, client: Client, name: str) -> int:
        earlier = set(self._known[name])
        found = await client.broker.subscriptions.position(TOPIC, name, UNKNOWN_SEEK, 0).wait()
        stored = dict(found.offsets).get(0)
        if stored is None or not self._may_follow(stored, earlier, self._sent[name]):
            self.broken(f"{name} has {stored}, after {sorted(earlier)}")
            return 0
        self._known[name].add(stored)
        return stored

    def _may_follow(self, stored: int, earlier: set[int], sent: set[int]) -> bool:
        if stored >= COMMITTED_FROM:
            return stored in sent
        if stored < 0:
            return stored in sent and earlier <= {stored}
        is_possible = stored in map(STARTS.get, sent)
        return is_possible and all(STARTS.get(each, each) == stored for each in earlier)

    async def finish(self, client: Client) -> None:
        for name in sorted(self._known):
            while await surely(client, partial(self._check, client, name)) < 0:
                await client.think()
