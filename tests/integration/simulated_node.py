"""One simulated node that can be restarted, and its SDK client."""

from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta

import trio

import plait
from gateways.native.server import NativeGateway
from node.broker.redis.strings import Operation, Value
from node.node import Node
from plait.client.network.environment import ClientEnvironment
from tests.integration.simulated_cluster import NATIVE_PORT, ClientStream
from tests.sim.disk import SimDisk
from tests.sim.environment import SimClock, sim_environment
from tests.sim.network import Internet


class Machine:
    """A single node's disk and clock. Its client has the right time."""

    def __init__(self, random):
        self.random, self.disk, self.clock, self.right = random, SimDisk(random), SimClock(), SimClock()

    def set_error(self, error_ms):
        self.clock.step_wall(self.right.wall_ms() + error_ms - self.clock.wall_ms())

    def after(self, **duration):
        return datetime.fromtimestamp(self.right.wall_ms() / 1_000, UTC) + timedelta(**duration)

    @asynccontextmanager
    async def running(self, error_ms=0):
        self.set_error(error_ms)
        internet = Internet(self.random)

        async def dial(host, port):
            return ClientStream(await internet.network("client").connect(host, port))

        async with trio.open_nursery() as nursery:
            world = sim_environment(nursery, 0, self.disk, clock=self.clock, network=internet.network("broker"))
            self.node = await Node.open(world.environment)
            gateway = NativeGateway(world.environment, self.node.broker, "broker", NATIVE_PORT)
            await gateway.start()
            nursery.start_soon(gateway.run)
            client_environment = ClientEnvironment(dial, self.random, self.right.wall_ms)
            async with plait.connect(f"broker:{NATIVE_PORT}", environment=client_environment) as client:
                yield client
            await trio.sleep(1)
            await self.node.close()
            nursery.cancel_scope.cancel()

    async def set_string(self, name, ttl_ms):
        await self.node.broker.strings.run([Operation("set", [name], [Value(b"x")], "after", ttl_ms)])

    async def strings(self, *names):
        (outcome,) = (await self.node.broker.strings.run([Operation("get", list(names))])).items
        return [name for name, value in zip(names, outcome.values, strict=True) if value]
