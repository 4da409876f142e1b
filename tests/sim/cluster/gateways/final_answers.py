"""Empty receives and refused publishes, which clients take as final, on a queue that fills and drains."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING

import trio

from node.broker.consume.receive_types import ReceiveOptions
from plait.wire.errors import Overloaded, PlaitError
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED, Client, Workload

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

LIMIT = 8
PHASE_S = 0.9
"""Publishers and consumers take turns at being the faster ones."""
FAST_S, SLOW_S = 0.04, 0.5
UNKNOWN_S = 5.0
"""How long after a request failed a leader may still count on its uncommitted entry."""


@dataclass
class _Request:
    ready: set[int]
    """The messages that were ready in the committed log for the whole request."""
    backlog: int
    """The largest backlog in the committed log during the request."""
    began_s: float
    ended_s: float = inf
    """When its effect was certain. A request that had none ends at -inf."""


class FinalAnswers(Workload):
    """Each answer must fit a state that the queue had during the request, apart from requests in flight."""

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self.log = self.declare("work", {"max_backlog_records": LIMIT, "overflow": "refuse"})
        check_order = self.log.on_record
        self.log.on_record = lambda offset: (check_order(offset), self._observe())[1]
        self.log.on_commands = lambda commands, results: self._observe()
        self._open: list[_Request] = []
        self._publishes: list[_Request] = []
        self._receives: list[_Request] = []

    async def run(self, client: Client) -> None:
        while not self.healed.is_set():
            with suppress(PlaitError):
                await (self._receive(client) if client.number else self._publish(client))
            is_fast = int(trio.current_time() / PHASE_S) % 2 == client.number
            await trio.sleep(client.random.uniform(0, 2 * (FAST_S if is_fast else SLOW_S)))

    async def finish(self, client: Client) -> None:
        while self.log.unsettled():
            with suppress(PlaitError):
                await self._receive(client)
            await client.think()

    async def _publish(self, client: Client) -> None:
        with self._watch(self._publishes) as request:
            try:
                await client.route(["work"], client.next_value(), [], ACKNOWLEDGED).wait()
            except Overloaded as error:
                self.reached("full queue refused")
                others = self._settle_without_effect(request, self._publishes)
                if request.backlog + others < LIMIT:
                    self.broken(f"wrong refusal: at most {request.backlog} + {others} messages, but {error}")

    async def _receive(self, client: Client) -> None:
        broker = client.broker
        options = ReceiveOptions(f"{client.random.getrandbits(64):x}", 0, 1, 300, 0, client.name)
        with self._watch(self._receives) as request:
            received = await broker.receiver.receive("work", "", options).wait()
            if not received.runs:
                self.reached("empty queue reported")
                if len(request.ready) > (others := self._settle_without_effect(request, self._receives)):
                    self.broken(f"wrong empty receive: {sorted(request.ready)} are ready, {others} being leased")
                return
        items = [(each.lease_id, each.run.first_offset, each.run.last_offset) for each in received.runs[0]]
        await broker.receiver.settle("work", "", (broker.cluster_id, received.topic_id), 0, "ack", 0, items).wait()

    @contextmanager
    def _watch(self, history: list[_Request]) -> Iterator[_Request]:
        request, uncertain_s = _Request(set(self.log.ready()), self._backlog(), trio.current_time()), UNKNOWN_S
        history.append(request)
        self._open.append(request)
        try:
            yield request
            uncertain_s = 0
        finally:
            self._open = [each for each in self._open if each is not request]
            request.ended_s = min(request.ended_s, trio.current_time() + uncertain_s)

    def _settle_without_effect(self, request: _Request, history: list[_Request]) -> int:
        """Return how many other requests may have had an uncommitted entry during this one."""
        request.ended_s = -inf
        return sum(each.ended_s >= request.began_s for each in history)

    def _backlog(self) -> int:
        return self.log.state.backlog_records()

    def _observe(self) -> None:
        for request in self._open:
            request.ready.intersection_update(self.log.ready())
            request.backlog = max(request.backlog, self._backlog())
