"""What test_server.py shares with other tests."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import trio
import trio.testing

from gateways.native.limits import GatewayLimits
from gateways.native.server import NativeGateway
from tests.sim.disk import SimDisk
from tests.sim.environment import sim_environment
from tests.sim.network import Internet, SimNetwork
from tests.unit.gateways.native.raw import RawClient
from tests.unit.gateways.native.scripted import (
    ScriptedBroker,
)


class Served:
    """A gateway that runs, its scripted broker, and a way to connect."""

    def __init__(self, gateway: NativeGateway, broker: ScriptedBroker, internet: Internet, port: int) -> None:
        self.gateway = gateway
        self.broker = broker
        self.counters = gateway.counters
        self._network = internet.network("client")
        self._port = port

    async def connect(self) -> RawClient:
        return RawClient(await self._network.connect("broker", self._port))

    async def client(self) -> RawClient:
        return await (await self.connect()).hello()


@asynccontextmanager
async def served(
    broker: ScriptedBroker | None = None, network: type[SimNetwork] = SimNetwork, **limits: Any
) -> AsyncIterator[Served]:
    internet = Internet(Random(1))
    broker = broker or ScriptedBroker()
    async with trio.open_nursery() as nursery:
        world = sim_environment(nursery, 1, SimDisk(Random(1)), network=network(internet, "broker"))
        gateway = NativeGateway(
            world.environment,
            broker,  # type: ignore[arg-type]  # a scripted one
            "127.0.0.1",
            0,
            GatewayLimits(**limits),
        )
        _, port = await gateway.start()
        nursery.start_soon(gateway.run)
        yield Served(gateway, broker, internet, port)
        await gateway.stop()
        nursery.cancel_scope.cancel()
