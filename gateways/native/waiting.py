"""Tells native clients which nodes are missing while this node waits for a majority at startup.

The node cannot check a login yet, because its copy of the users may be outdated. It therefore serves no request,
and names only what the health checks also show. Clients on loopback get the peer addresses too.
"""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address

import trio

from gateways.common.connection import FINAL_ERROR_S
from gateways.native.session import connection_error
from node.monitoring.health import REGISTERING, Health
from plait.wire.errors import Unavailable
from replication.runtime.environment import Environment, Stream

CHECK_MS = 2_000
"""Interval between checks for missing nodes. The port stays closed during an ordinary start."""
CLIENTS_MAX = 8
"""Maximum clients answered at once. The others wait in the listen backlog."""


async def explain_wait(env: Environment, health: Health, host: str, port: int) -> None:
    """Refuse each client with the missing nodes, until cancelled. Cancel it before the gateway listens."""
    while True:
        await env.clock.sleep_ms(CHECK_MS)
        if health.stage == REGISTERING and health.missing_nodes():
            with suppress(OSError):  # the gateway reports an unusable address
                await _listen(env, health, host, port)


async def _listen(env: Environment, health: Health, host: str, port: int) -> None:
    listeners = await env.network.listen(host, port)
    try:
        async with trio.open_nursery() as nursery:
            for listener in listeners:
                nursery.start_soon(_accept, listener, health, nursery)
    finally:
        for listener in listeners:
            await trio.aclose_forcefully(listener)


async def _accept(listener: trio.abc.Listener[Stream], health: Health, nursery: trio.Nursery) -> None:
    slots = trio.Semaphore(CLIENTS_MAX)
    with suppress(OSError):
        while True:
            await slots.acquire()
            nursery.start_soon(_refuse, await listener.accept(), health, slots)


async def _refuse(stream: Stream, health: Health, slots: trio.Semaphore) -> None:
    try:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError), trio.move_on_after(FINAL_ERROR_S):
            await stream.receive_some()  # closing with the HELLO unread would reset the connection
            await stream.send_all(b"".join(connection_error(_refusal(health, stream.peer_host()))))
    finally:
        slots.release()
        await trio.aclose_forcefully(stream)


def _refusal(health: Health, client_host: str) -> Unavailable:
    if below_floor := health.why_below_floor():
        return Unavailable(below_floor)
    missing = health.missing_nodes()
    if not missing or health.peers is None:
        return Unavailable(f"this node is {health.stage}")
    names = [f"{node} at {at}" if at and _is_loopback(client_host) else str(node) for node, at in missing.items()]
    return Unavailable(
        f"node {health.peers.identity.node_id} is waiting for a majority of the nodes; missing nodes: "
        f"{', '.join(names)}; start them or, if they are lost for good, see `plait recover --help`",
        missing_nodes=list(missing),
    )


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False
