"""Runs an SDK test against a node on a simulated clock, disk and network.

For tests whose result depends on a short lease, delay or deadline, which a busy machine would overrun.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial, wraps
from random import Random
from types import SimpleNamespace
from typing import Any

import trio

import plait
from gateways.native.server import NativeGateway
from node.node import Node
from plait.client.network.environment import ClientEnvironment
from plait.tools.backup.archive.reader import StoredBlobs
from tests.integration.simulated_cluster import NATIVE_PORT, ClientStream
from tests.sim.disk import SimDisk
from tests.sim.environment import sim_environment
from tests.sim.network import Internet
from tests.sim.object_store import Objects, SimStore
from tests.sim.run import run_sim

HOST = "broker"


def in_virtual_time(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Decorate an async test whose first parameter is `plait_broker`.

    That has `connect`, `node`, the archive's `objects`, and the node's reader of them, `stored`.
    """

    async def scenario(random: Random, arguments: dict[str, Any]) -> None:
        internet = Internet(random)
        network = internet.network("client")

        async def dial(host: str, port: int) -> ClientStream:
            return ClientStream(await network.connect(host, port))

        async with trio.open_nursery() as nursery:
            environment = sim_environment(nursery, 0, SimDisk(random), network=internet.network(HOST)).environment
            objects = Objects()
            stored = StoredBlobs("s3://simulated", b"", lambda _: SimStore(objects))
            node = await Node.open(replace(environment, objects=stored))
            gateway = NativeGateway(environment, node.broker, HOST, NATIVE_PORT)
            await gateway.start()
            nursery.start_soon(gateway.run)
            client_environment = ClientEnvironment(dial, random, environment.clock.wall_ms)
            connect = partial(
                plait.connect, f"{HOST}:{NATIVE_PORT}", namespace="test", environment=client_environment
            )
            await test(SimpleNamespace(connect=connect, node=node, objects=objects, stored=stored), **arguments)
            nursery.cancel_scope.cancel()

    @wraps(test)
    def run(**arguments: Any) -> None:
        run_sim(0, scenario, arguments)

    # pytest reads the signature to choose fixtures
    run.__signature__ = inspect.Signature(list(inspect.signature(test).parameters.values())[1:])
    return run
