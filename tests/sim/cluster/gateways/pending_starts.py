"""Readers of new stream subscriptions commit pending starts and offsets, in any order."""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING

from node.broker.consume.subscriptions import UNKNOWN_SEEK
from plait.wire.errors import PlaitError
from tests.sim.cluster.gateways.workload import Client, Workload, surely, until

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

TOPIC = "events"
COMMITS_EACH = 6


class PendingStarts(Workload):
    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self.declare(TOPIC, {}, is_queue=False)
        self._numbers = count(1)
        self._commits = 0
        self._known: dict[str, set[int]] = defaultdict(set)
        """By subscription: the values that were read, and the offsets that were committed."""

    @property
    def acknowledged(self) -> int:
        return self._commits

    async def run(self, client: Client) -> None:
        await until(lambda: client.knows(TOPIC))
        while not self.healed.is_set():
            number = next(self._numbers)
            name, value = f"s{number // COMMITS_EACH}", number if client.random.random() < 0.2 else -number
            with suppress(PlaitError):
                await client.broker.offsets.commit(name, TOPIC, [(0, value)]).wait()
                self._commits += 1
                self._known[name] |= {value} if value >= 0 else set()
                await self._check(client, name)
            await client.think()

    async def _check(self, client: Client, name: str) -> None:
        earlier = set(self._known[name])
        found = await client.broker.subscriptions.position(TOPIC, name, UNKNOWN_SEEK, 0).wait()
        stored = dict(found.offsets).get(0)
        if stored is None or (stored < 0 and earlier - {stored}):
            self.broken(f"{name} has {stored}, after {sorted(earlier)}")
        else:
            self._known[name].add(stored)

    async def finish(self, client: Client) -> None:
        for name in sorted(self._known):
            await surely(client, lambda name=name: self._check(client, name))
