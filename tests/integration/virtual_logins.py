"""Runs a test against a node that requires logins, on a simulated clock, disk and network."""

from __future__ import annotations

from functools import partial
from unittest.mock import patch

import trio

import plait
from cluster.model.account_commands import EnableAuthentication
from gateways.native.server import NativeGateway
from node.node import Node, NodeSettings
from plait.client.network.environment import ClientEnvironment
from plait.wire.passwords import hash_password
from tests.integration.simulated_cluster import NATIVE_PORT, ClientStream
from tests.sim.disk import SimDisk
from tests.sim.environment import sim_environment
from tests.sim.network import Internet
from tests.sim.run import run_sim

HOST = "broker"
PASSWORD = "correct horse"


class Site:
    def __init__(self, broker, connect, clients):
        self.broker = broker
        self._connect = connect
        self._clients = clients

    async def connect(self, user, namespace=""):
        return await self._clients.start(self._connect(user=user, password=PASSWORD, namespace=namespace).run)

    async def user(self, name, namespace="", **rights):
        """Create a user with `rights`, and return a client of that user."""
        await self.admin.create_user(name, PASSWORD)
        if rights:
            await self.admin.grant(name, namespace=namespace, **rights)
        return await self.connect(name, namespace)


async def run_inline(function, *arguments):
    return function(*arguments)


def secured(test):
    """Decorate an async test whose only parameter is a `Site`."""

    async def scenario(random):
        internet = Internet(random)
        network = internet.network("client")

        async def dial(host, port):
            return ClientStream(await network.connect(host, port))

        async with trio.open_nursery() as nursery:
            environment = sim_environment(nursery, 0, SimDisk(random), network=internet.network(HOST)).environment
            enable = EnableAuthentication(hash_password(PASSWORD, bytes(16)), bytes(32), False, 0)
            node = await Node.open(environment, NodeSettings(authentication=enable))
            gateway = NativeGateway(environment, node.broker, HOST, NATIVE_PORT)
            node.broker.overview.gateways["native"] = gateway
            await gateway.start()
            nursery.start_soon(gateway.run)
            client_environment = ClientEnvironment(dial, random, environment.clock.wall_ms)
            site = Site(
                node.broker,
                partial(plait.connect, f"{HOST}:{NATIVE_PORT}", environment=client_environment),
                nursery,
            )
            site.admin = await site.connect("admin")
            await test(site)
            nursery.cancel_scope.cancel()

    def run():
        with patch("anyio.to_thread.run_sync", run_inline):  # virtual time would not wait for a thread
            run_sim(0, scenario)

    return run
