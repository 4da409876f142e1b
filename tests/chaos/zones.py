"""The racks of a run with a profile or growth, and the clients that move between them or read within one."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TypeVar

import trio

from plait.wire.errors import PlaitError
from tests.history.programs import Tailer

T = TypeVar("T")
RACKS = ("zone-a", "zone-b", "zone-c")
LEADER_LOCALITY_S = 1
STAY_S = 10.0
"""How long the clients use one node, unless it fails them."""
SAMPLE_S = 1.0


def rack_of(number: int) -> str:
    return RACKS[number % len(RACKS)]


class Moves:
    """Sends all AMQP, SQS and Redis clients to the same node, then to the next. Their threads watch `count`."""

    def __init__(self) -> None:
        self.count = 0

    async def run(self) -> None:
        while True:
            self.count += 1
            await trio.sleep(STAY_S)

    def cycle(self, nodes: Sequence[T], first: int = 0) -> Iterator[T]:
        """Yield the nodes in turn. After a move, continue from its destination."""
        followed = 0
        index = first
        while True:
            if followed != self.count:
                index = followed = self.count
            yield nodes[index % len(nodes)]
            index += 1


class RackTailer(Tailer):
    """For a client with a rack."""

    name = "rack tailer"
    follower_reads = 0
    """The records read between two samples in which its node did not lead their partition."""

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._sample)
            await super().run()
            nursery.cancel_scope.cancel()

    async def _sample(self) -> None:
        before: dict[int, int] = {}
        while True:
            await trio.sleep(SAMPLE_S)
            now: dict[int, int] = {}
            with suppress(PlaitError):
                now = await self._followed_positions()
            self.follower_reads += sum(now[number] - before[number] for number in now.keys() & before.keys())
            before = now

    async def _followed_positions(self) -> dict[int, int]:
        partitions = (await self.client.describe(self.world.topic.name)).details["partitions_detail"]
        own = self.client._connection.welcome.node_id
        return {number: at for number, at in self.positions.items() if partitions[number].get("leader") != own}
