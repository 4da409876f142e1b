"""SDK consumers whose node restarts or turns slow while they work."""

from __future__ import annotations

from random import Random

import trio

import plait
from plait.client.network.environment import ClientEnvironment
from tests.sim.cluster.brokers.machines import ClientStream
from tests.sim.cluster.brokers.process import NATIVE_PORT
from tests.sim.cluster.gateways.workload import Client
from tests.sim.cluster.planned.programs import NAME, OBSERVED_NODES, POLL_MS, Program

PREFETCH = 6
LEASE_S = 4
JOB_S = (0, 0, 0, 0.05, 0.3, 0.3, 5)
POSTPONED_SHARE = 0.1


class KeptLeases(Program):
    """Every consumer starts at the node that restarts. The first knows no other address."""

    first_events = ("node restarted", "hosts turned slow", "node restarted")

    async def consume(self, client: Client) -> None:
        async with self._connect(client) as sdk:
            queue = await sdk.queue(NAME)
            async with queue.consume(prefetch=PREFETCH, lease_s=LEASE_S) as consumer, trio.open_nursery() as jobs:
                self._ready_consumers += 1
                running: set[int] = set()
                while not self.is_done or running:
                    with trio.move_on_after(POLL_MS / 1_000):
                        message = await anext(consumer)
                        self.receive(client, message.value, message.deliveries)
                        running.add(message.offset)
                        if len(running) > PREFETCH:
                            self.broken(f"{client.name} runs {sorted(running)} at once")
                        jobs.start_soon(self._run_job, client, sdk, consumer, message, running)

    async def _run_job(
        self, client: Client, sdk: plait.Client, consumer: plait.Consumer, message: plait.Leased, running: set[int]
    ) -> None:
        consumer.watch_lease(message, lambda: self.broken(f"{client.name} loses the lease of {message!r}"))
        connects = sdk._connection.incarnation
        await trio.sleep(client.random.choice(JOB_S))
        running.remove(message.offset)
        if not sdk._connection.up:
            self.reached("settled between connections")
        try:
            if not self.healed.is_set() and client.random.random() < POSTPONED_SHARE:
                del self.received[message.value]
                await consumer.postpone(message, 0.2)
            else:
                await message.ack()
        except plait.PlaitError as error:
            self.broken(f"settling {message!r} fails with {error!r}")
        if sdk._connection.incarnation != connects:
            self.reached("lease kept")

    def _connect(self, client: Client) -> plait.connect:
        boxes = self.world.boxes
        position = boxes.index(client.life.box)
        network = self.world.internet.network(f"c{position}")

        async def dial(host: str, port: int) -> ClientStream:
            return ClientStream(await network.connect(host, port))

        environment = ClientEnvironment(
            dial, Random(client.random.getrandbits(64)), lambda: round(trio.current_time() * 1_000)
        )
        known = [boxes[OBSERVED_NODES], *boxes[:position]]
        return plait.connect([f"{box.name}:{NATIVE_PORT}" for box in known], environment=environment)
