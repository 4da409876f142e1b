"""Clients that claim, purge and redrive messages."""

from __future__ import annotations

from random import Random

import trio

from plait.client.client import Client, Queue
from plait.wire.errors import PlaitError
from tests.history.delivery_options import OptionsConsumer, options_queue
from tests.history.programs import LOOK_S, Machine, Program

SHARE = 0.4
"""Fraction of the runs that use delivery options."""
CLAIMS = 5
"""While a consumer is there."""
STOP_AFTER_S = (0, 0, 0.01, 0.3)
"""How long redrives go on."""


class Claimer(OptionsConsumer):
    """Claims, purges and redrives messages until the faults end."""

    name = "rescuer"

    async def run(self) -> None:
        """Claims what takers have held for a while, and has dead letters removed."""
        queue, book = await options_queue(self, self.client), self.world.delivery_options
        assert book is not None, "this workload needs a ledger"
        while not self.world.healed.is_set():
            await self.think()
            try:
                draw = self.random.random()
                if draw < 0.05:
                    await queue.purge(leased=draw < 0.02)
                elif draw < 0.4:
                    dead = await self.client.queue(book.dead_name)
                    await self.client.queue(book.revived_name)
                    await dead.redrive(to=book.revived_name, limit=self.random.choice((None, 3)), wait=False)
                    self.world.events.reached("dead letters removed")
                    if self.random.random() < 0.5:
                        await dead.stop_redrive()
                else:
                    await self._claim(queue)
            except PlaitError as error:
                self.reached(error)

    async def _claim(self, queue: Queue) -> None:
        lease_s = self.world.plan.shape.lease_ms / 1_000
        async with queue.consume(prefetch=0) as consumer:
            for _ in range(CLAIMS):
                await self.think()
                for _ in await consumer.claim(idle_s=self.random.choice((0, 0.02, 0.2)) * lease_s, limit=3):
                    with trio.move_on_after(LOOK_S):
                        self.world.events.reached("message claimed")
                        await self._take(await anext(consumer))


class Redriver(Program):
    """Repeatedly starts and cancels redrives."""

    name = "reviver"

    async def run(self) -> None:
        """Until the faults are over."""
        book = self.world.delivery_options
        assert book is not None, "this workload needs a ledger"
        dead = await self.insist(lambda: self.client.queue(book.dead_name))
        await self.insist(lambda: self.client.queue(book.revived_name))
        assert isinstance(dead, Queue)
        while not self.world.healed.is_set():
            await self.think()
            try:
                await dead.redrive(to=book.revived_name, limit=self.random.choice((None, 2)), wait=False)
                await trio.sleep(self.random.choice(STOP_AFTER_S))
                await dead.stop_redrive()
                self.world.events.reached("redrive stopped")
            except PlaitError as error:
                self.reached(error)
            await self.think()


def rescuers_of(machine: Machine, client: Client) -> list[Program]:
    """What runs on a machine besides; drawn apart, so that other runs stay what they were."""
    seed = machine.world.plan.seed
    if (
        machine.world.delivery_options is None
        or machine.number != 1
        or Random(f"{seed} rescuers 40").random() >= SHARE
    ):
        return []
    return [Claimer(machine, client)]
