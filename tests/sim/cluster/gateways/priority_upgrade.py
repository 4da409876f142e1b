"""An AMQP priority queue that is filled with scaled priorities. They are migrated during the faults."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import trio

from node.broker.consume.receive_types import ReceiveOptions
from node.broker.facade import Broker
from node.migrations import priorities as migration
from node.state.commands import leases, priorities
from plait.wire.errors import PlaitError
from plait.wire.queue_arguments import parse_declaration
from tests.scaled_priorities import priority_headers, scaling_priorities, start_migration, without_migration
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED, Client, Workload, surely, until
from tests.sim.crash import Survival

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

PREPARED = 30
BACKLOG_MAX = 90
READ_BYTES = 400
"""So small that an upgrade takes many commands."""


class PriorityUpgrade(Workload):
    """Each node has a publisher and a slower client of basic.get. The first leader to upgrade is killed."""

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self._world = world
        self._highest = self.random.choice((20, 255))
        declared = parse_declaration(
            "work", "/", {"x-max-priority": self._highest}, durable=True, auto_delete=False
        )
        self.log = self.declare("work", declared.settings())
        self.log.on_commands = self._on_commands
        self._confirmed: set[bytes] = set()
        self._acks_sent: set[int] = set()
        self._is_upgrading = False
        self._was_interrupted = False
        trio.lowlevel.spawn_system_task(self._upgrade)  # the nodes start before `prepare`

    async def _upgrade(self) -> None:
        with patch.object(migration, "READ_BYTES", READ_BYTES):
            with without_migration():
                with scaling_priorities():
                    await until(lambda: self.is_prepared)
                    await self._wait_a_while()
                if self.random.random() < 0.5:  # as level 7, which stored exact priorities after the scaled ones
                    await self._wait_a_while()
                await until(self._has_no_proposals)  # in an upgrade, a new leader has applied them
            for life in self._world.lives():
                start_migration(life.node)
            await trio.sleep_forever()

    async def _wait_a_while(self) -> None:
        with trio.move_on_after(self.random.uniform(0.2, 2)):
            await self.healed.wait()

    def _has_no_proposals(self) -> bool:
        partitions = [each for life in self._world.lives() for each in life.node.replicas.all_partitions()]
        return all(each.publishes.proposed_next <= each.state.next_offset for each in partitions if each.leader)

    async def prepare(self, broker: Broker) -> None:
        client = Client(self._world.lives()[0], self.clients_per_node + 1)
        for _ in range(PREPARED):
            await self._publish(client)
        self.is_prepared = True

    async def run(self, client: Client) -> None:
        await until(lambda: self.is_prepared)
        while not self.healed.is_set():
            with suppress(PlaitError):
                if client.number:
                    await self._get(client, client.random.choice(("ack", "return", "return")))
                    await client.think()
                elif len(self.log.unsettled()) < BACKLOG_MAX:
                    await self._publish(client)
            await client.think()

    async def _publish(self, client: Client) -> None:
        priority = client.random.randint(0, self._highest)
        value = client.next_value(str(priority))
        if await client.route(["work"], value, priority_headers(priority), ACKNOWLEDGED).wait():
            self._confirmed.add(value)

    async def _get(self, client: Client, action: str) -> int | None:
        options = ReceiveOptions(f"{client.random.getrandbits(64):x}", 0, 1, 0, 0, client.name, hold=True)
        before = set(self.log.ready())
        received = await client.broker.receiver.receive("work", "", options).wait()
        if not received.runs:
            if len(waiting := before.intersection(self.log.ready())) > PREPARED // 2:  # others may be leasing some
                self.broken(f"work: basic.get is empty, but {sorted(waiting)} are ready")
            return None
        (leased,) = received.runs[0]
        offset = leased.run.first_offset
        if action == "ack":
            self._acks_sent.add(offset)
        await received.settle_until_applied(0, action, [(leased.lease_id, offset, offset)]).wait()
        return offset

    def _on_commands(self, commands: list[list[Any]], results: list[Any]) -> None:
        for number, *_ in commands:
            if number == priorities.set_priorities.number and not self._is_upgrading:
                self._is_upgrading = True
                self._world.nursery.start_soon(self._kill_leader)
            elif number == priorities.finish_priorities.number:
                if self._is_upgrading and self._was_interrupted:
                    self.reached("priority upgrade resumed")
                self._is_upgrading = False
            elif self._is_upgrading and number == leases.lease.number:
                self.broken("work: a message is leased before all priorities are exact")

    async def _kill_leader(self) -> None:
        catalogue = self._world.newest()
        topic = catalogue and catalogue.topic("work")
        for life in self._world.lives():
            if topic and life.leads_group(topic.groups[0]) and not self.healed.is_set():
                self._was_interrupted = self._is_upgrading
                life.box.crash(Survival.KILLED, 300)

    async def finish(self, client: Client) -> None:
        log = self.log
        await until(lambda: log.state.has_exact_priorities and log.ready() == log.unsettled())
        kept = {log.values[offset] for offset in (*log.ready(), *self._acks_sent)}
        if lost := self._confirmed - kept:
            self.broken(f"work: {sorted(lost)} were confirmed, and are neither acked nor ready")
        while ready := log.ready():
            first = min(ready, key=lambda offset: (-int(log.values[offset].split()[2]), offset))
            offset = await surely(client, partial(self._get, client, "ack"))
            if offset is not None and offset in ready and offset != first:
                self.broken(f"work: {log.values[offset]!r} is delivered before {log.values[first]!r}")
