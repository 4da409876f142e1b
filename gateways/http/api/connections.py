"""Client connections, their consumers, and which connection holds a lease."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from gateways.http.api.call import Call, Json, Params, fields_of
from gateways.http.api.listing import page_of
from node.broker.overview.results import ConnectionInfo, ConsumerInfo
from plait.wire.errors import NotFound

SEARCHED = ("node", "protocol", "user", "address", "client_name")


class CloseConnection(Params, frozen=True):
    node: int
    protocol: str
    id: int
    connected_ms: Annotated[int, Meta(description="As listed. A restarted node uses ids again.")]
    reason: Annotated[str, Meta(max_length=200, description="Sent to the client if its protocol allows.")] = ""


async def close(call: Call) -> Json:
    request = call.body(CloseConnection)
    wanted = request.node, request.protocol, request.id, request.connected_ms
    for each in await call.broker.overview.connections().wait():
        if (each.node, each.protocol, each.id, each.connected_ms) == wanted:
            await call.broker.overview.close_connection(each, request.reason or "closed by an operator").wait()
            return {}
    raise NotFound(f"node {request.node} reports no such connection; it may have closed already")


async def search(call: Call) -> Json:
    rows = await call.broker.overview.connections().wait()
    return await _page(call, [fields_of(each) for each in rows])


async def consumers(call: Call, name: str, subscription: str = "") -> Json:
    await call.find("topic" if subscription else "queue", name)
    found = await _consumers(call, name, subscription)
    return await _page(call, [client | {"prefetch": each.prefetch, "ids": each.ids} for client, each in found])


async def add_holders(call: Call, name: str, subscription: str, leases: list[Json]) -> None:
    """Give each item that names a `consumer` its `connection`, or None if that is gone or hidden."""
    if leases := [each for each in leases if each.get("consumer")]:
        found = await _consumers(call, name, subscription)
        clients = {owner: client for client, each in found for owner in each.ids}
        for lease in leases:
            lease["connection"] = clients.get(lease["consumer"])


async def _consumers(call: Call, name: str, subscription: str) -> list[tuple[Json, ConsumerInfo]]:
    source = call.broker.names.qualify(name), call.broker.names.qualify(subscription)
    return [
        (_client(connection), each)
        for connection in await call.broker.overview.connections().wait()
        for each in connection.consumers
        if (each.source, each.subscription) == source
    ]


def _client(connection: ConnectionInfo) -> Json:
    return {name: value for name, value in fields_of(connection).items() if name != "consumers"}


async def _page(call: Call, rows: list[Json]) -> Json:
    missing = (await call.broker.overview.get().wait()).missing_nodes
    return await page_of(call, rows, call.env.clock.wall_ms(), SEARCHED, complete=not missing)
