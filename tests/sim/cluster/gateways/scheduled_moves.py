"""Redrives of messages that are no dead letters, as after a restore under another name."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from node.state.redrive import RedriveSpec
from plait.wire.errors import PlaitError
from plait.wire.headers.delivery import Delivery
from tests.sim.cluster.gateways.partition_log import PartitionLog
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED, Client, Workload, surely

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

YEAR_MS = 365 * 86_400_000


class Schedule(NamedTuple):
    deliver_at_ms: list[int]
    expires_at_ms: list[int]
    groups: list[str]


class ScheduledMoves(Workload):
    """On each node, one client publishes, and one starts and stops redrives."""

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self._source = self.declare("recovered", {})
        self._target = self.declare("orders", {"delay_ms": YEAR_MS})  # checks that each arrives once and in order
        self._source.on_record = self._remember
        self._schedules: dict[bytes, Schedule] = {}

    def _remember(self, offset: int) -> None:
        self._schedules[self._source.values[offset]] = _schedule(self._source, offset)

    async def run(self, client: Client) -> None:
        step = (self._publish, self._move_or_stop)[client.number]
        while not self.healed.is_set():
            with suppress(PlaitError):
                await step(client)
            await client.think()

    async def _publish(self, client: Client) -> None:
        delivery = Delivery(
            delay_ms=client.random.choice((None, YEAR_MS)),
            ttl_ms=client.random.choice((None, YEAR_MS)),
            group=client.random.choice(("", "a", "b")),
        )
        await client.route(["recovered"], client.next_value(), delivery.headers(), ACKNOWLEDGED).wait()

    async def _move_or_stop(self, client: Client) -> None:
        if client.random.random() < 0.3:
            await client.broker.queues.redrives("recovered", stop=True).wait()
        else:
            await self._move(client)

    async def _move(self, client: Client) -> None:
        token = client.next_value().decode()
        await client.broker.queues.redrive("recovered", RedriveSpec(token, "orders")).wait()

    async def finish(self, client: Client) -> None:
        while self._schedules.keys() - set(self._target.values):
            await surely(client, lambda: self._move(client))
            await client.think()
        for offset, value in enumerate(self._target.values):
            moved = _schedule(self._target, offset)
            if moved != self._schedules[value]:
                self.broken(f"orders: {value!r} had {self._schedules[value]}, and was moved with {moved}")


def _schedule(log: PartitionLog, offset: int) -> Schedule:
    attributes = log.queue.window.attributes
    return Schedule(
        [time_ms for _, _, time_ms in attributes.schedule.within(offset, offset)],
        [time_ms for _, _, time_ms in attributes.expiry.within(offset, offset)],
        [group for group, _, _ in attributes.grouped(offset, offset)],
    )
