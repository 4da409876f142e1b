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
    for connection in await call.broker.overview.connections().wait():
        if (connection.node, connection.protocol, connection.id, connection.connected_ms) == wanted:
            await call.broker.overview.close_connection(
                connection, request.reason or "closed by an operator"
            ).wait()
            return {}
    raise NotFound(f"node {request.node} reports no such connection; it may have closed already")


async def search(call: Call) -> Json:
    namespace = call.broker.names.name
    rows = await call.broker.overview.connections().wait()
    return await _page(call, [fields_of(row) for row in rows if not namespace or row.namespace == namespace])


async def consumers(call: Call, name: str, subscription: str = "") -> Json:
    await call.find("topic" if subscription else "queue", name)
    consumers = await _consumers(call, name, subscription)
    return await _page(
        call, [client | {"prefetch": consumer.prefetch, "ids": consumer.ids} for client, consumer in consumers]
    )


async def add_holders(call: Call, name: str, subscription: str, leases: list[Json]) -> None:
    """Add the key "connection" to each lease that has a "consumer". It is None if that is gone or hidden."""
    leases = [lease for lease in leases if lease.get("consumer")]
    if leases:
        consumers = await _consumers(call, name, subscription)
        clients = {consumer_id: client for client, consumer in consumers for consumer_id in consumer.ids}
        for lease in leases:
            lease["connection"] = clients.get(lease["consumer"])


async def _consumers(call: Call, name: str, subscription: str) -> list[tuple[Json, ConsumerInfo]]:
    """Return a (description of its connection, consumer) pair for each consumer of a queue or subscription."""
    source = call.broker.names.qualify(name), call.broker.names.qualify(subscription)
    consumers = []
    for connection in await call.broker.overview.connections().wait():
        for consumer in connection.consumers:
            if (consumer.source, consumer.subscription) == source:
                consumers.append((_client(connection), consumer))
    return consumers


def _client(connection: ConnectionInfo) -> Json:
    return {name: value for name, value in fields_of(connection).items() if name != "consumers"}


async def _page(call: Call, rows: list[Json]) -> Json:
    missing = (await call.broker.overview.get().wait()).missing_nodes
    return await page_of(call, rows, call.env.clock.wall_ms(), SEARCHED, complete=not missing)
