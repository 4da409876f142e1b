"""Redrives of messages that are no dead letters, as after a restore under another name."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from node.state.commands.time_shift import rewind, undo_rewind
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
        self._target = self.declare("orders", {"delay_ms": YEAR_MS})
        self._check_once_and_in_order = self._target.on_record
        self._target.on_record = self._check_arrival
        self._source.on_commands = self._follow_time_shifts
        self._source.on_record = self._remember
        self._schedules: dict[bytes, list[Schedule]] = {}  # as published, and after each time shift

    def _remember(self, offset: int) -> None:
        self._schedules.setdefault(self._source.values[offset], []).append(_schedule(self._source, offset))

    def _follow_time_shifts(self, commands: list[list[Any]], results: list[Any]) -> None:
        if any(command[0] in (rewind.number, undo_rewind.number) for command in commands):
            for offset in range(len(self._source.values)):
                self._remember(offset)

    def _check_arrival(self, offset: int) -> None:
        self._check_once_and_in_order(offset)
        value = self._target.values[offset]
        expected = [_on_arrival(schedule, self._target.state.log_time_ms) for schedule in self._schedules[value]]
        moved = _schedule(self._target, offset)
        if moved not in expected:
            self.broken(f"orders: {value!r} had {expected}, and was moved with {moved}")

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


def _schedule(log: PartitionLog, offset: int) -> Schedule:
    attributes = log.queue.window.attributes
    deliver_at_ms = [time_ms for _, _, time_ms in attributes.schedule.within(offset, offset)]
    state = log.queue.window.states.get(offset)
    if state is not None and state.leased_ms:  # locked by a redrive
        deliver_at_ms = [state.leased_ms]
    return Schedule(
        deliver_at_ms,
        [time_ms for _, _, time_ms in attributes.expiry.within(offset, offset)],
        [group for group, _, _ in attributes.grouped(offset, offset)],
    )


def _on_arrival(schedule: Schedule, log_time_ms: int) -> Schedule:
    """A message gets no more than its whole TTL, even if the target's clock is behind the source's."""
    latest_ms = max([log_time_ms, *schedule.deliver_at_ms]) + YEAR_MS
    return schedule._replace(expires_at_ms=[min(time_ms, latest_ms) for time_ms in schedule.expires_at_ms])
