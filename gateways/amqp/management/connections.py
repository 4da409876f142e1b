"""The AMQP connections of all nodes, with their channels and consumers."""

from __future__ import annotations

from collections.abc import Iterator

from gateways.amqp.management.call import Call, Json, one
from gateways.amqp.management.listing import lazy_listing, listing, selector
from node.broker.overview.results import ConnectionDetails
from plait.wire.addresses import join_address
from replication.runtime.pacing import paced

DEFAULT_REASON = "Closed via management plugin"
Consumer = tuple[ConnectionDetails, Json, Json]
"""A consumer, after its connection and its channel."""


async def find_all(call: Call, vhost: str | None = None) -> list[ConnectionDetails]:
    namespace = None if vhost is None else (await call.scope(vhost)).broker.names.name
    found = await call.cluster.overview.connection_details("amqp").wait()
    return [each for each in found if namespace in (None, each.info.namespace)]


async def search(call: Call, vhost: str | None = None) -> object:
    return await lazy_listing(call, await find_all(call, vhost), _name, lambda each: _row(call, each))


async def describe(call: Call, name: str) -> Json:
    return selector(call)(_row(call, await _find(call, name)))


async def close(call: Call, name: str) -> None:
    await close_all(call, [await _find(call, name)])


async def of_user(call: Call, user: str) -> object:
    return await listing(call, [_row(call, each) for each in await find_all(call) if each.details["user"] == user])


async def close_of_user(call: Call, user: str) -> None:
    await close_all(call, [each for each in await find_all(call) if each.details["user"] == user])


async def close_all(call: Call, found: list[ConnectionDetails]) -> None:
    reason = call.http.headers.get(b"x-reason", b"").decode(errors="replace")[:200] or DEFAULT_REASON
    for each in found:
        await call.cluster.overview.close_connection(each.info, reason).wait()


async def search_channels(call: Call, vhost: str | None = None) -> object:
    return await _list_channels(call, await find_all(call, vhost))


async def channels_of_connection(call: Call, name: str) -> object:
    return await _list_channels(call, [await _find(call, name)])


async def describe_channel(call: Call, name: str) -> Json:
    connection = await _find(call, name.rpartition(" (")[0])
    channel = one([each for each in connection.details["channels"] if _channel_name(connection, each) == name])
    await call.rates.figures()
    consumers = [consumer_row(call, connection, channel, each) for each in channel["consumers"]]
    return selector(call)(_channel_row(call, connection, channel) | {"consumer_details": consumers})


async def search_consumers(call: Call, vhost: str | None = None) -> object:
    await call.rates.figures()  # which name the single active consumers
    found = [each async for each in paced(call.env.clock, _consumers(await find_all(call, vhost)))]
    return await lazy_listing(
        call, found, lambda each: each[2]["consumer_tag"], lambda each: consumer_row(call, *each)
    )


async def consumers_by_queue(call: Call, vhost: str | None) -> dict[str, list[Consumer]]:
    """Return the consumers by the key of their queue or stream."""
    found: dict[str, list[Consumer]] = {}
    async for each in paced(call.env.clock, _consumers(await find_all(call, vhost))):
        found.setdefault(each[2]["key"], []).append(each)
    return found


async def _find(call: Call, name: str) -> ConnectionDetails:
    return one([each for each in await find_all(call) if _name(each) == name])


async def _list_channels(call: Call, connections: list[ConnectionDetails]) -> object:
    found = [(each, channel) for each in connections for channel in each.details["channels"]]
    return await lazy_listing(
        call, found, lambda each: _channel_name(*each), lambda each: _channel_row(call, *each)
    )


def _consumers(connections: list[ConnectionDetails]) -> Iterator[Consumer]:
    for connection in connections:
        for channel in connection.details["channels"]:
            for consumer in channel["consumers"]:
                yield connection, channel, consumer


def _name(connection: ConnectionDetails) -> str:
    return f"{connection.info.address} -> {join_address(connection.details['host'], connection.details['port'])}"


def _channel_name(connection: ConnectionDetails, channel: Json) -> str:
    return f"{_name(connection)} ({channel['number']})"


def _peer(connection: ConnectionDetails) -> Json:
    host, _, port = connection.info.address.rpartition(":")
    return {"peer_host": host.strip("[]"), "peer_port": int(port)}


def _owner(call: Call, connection: ConnectionDetails) -> Json:
    return {"node": call.node_names.get(connection.info.node), "user": connection.details["user"]}


def _row(call: Call, connection: ConnectionDetails) -> Json:
    info = connection.info
    return connection.details | {
        "name": _name(connection),
        "vhost": call.vhost_of(info.namespace),
        "type": "network",
        "protocol": "AMQP 0-9-1",
        "ssl": call.around.certificate_expiry_s() is not None,
        "channels": len(connection.details["channels"]),
        "connected_at": info.connected_ms,
        "recv_oct": info.bytes_received,
        **_peer(connection),
        **_owner(call, connection),
    }


def _channel_row(call: Call, connection: ConnectionDetails, channel: Json) -> Json:
    return {name: value for name, value in channel.items() if name != "consumers"} | {
        "name": _channel_name(connection, channel),
        "vhost": call.vhost_of(connection.info.namespace),
        "state": "running",
        "consumer_count": len(channel["consumers"]),
        "connection_details": {"name": _name(connection), **_peer(connection)},
        **_owner(call, connection),
    }


def consumer_row(call: Call, connection: ConnectionDetails, channel: Json, consumer: Json) -> Json:
    figures = call.rates.latest.get(consumer["key"])
    chosen = figures and figures.traffic.active_consumer
    status = "up" if chosen is None else "single_active" if chosen in consumer["ids"] else "waiting"
    return {name: value for name, value in consumer.items() if name not in ("key", "ids")} | {
        "active": status != "waiting",
        "activity_status": status,
        "queue": {"name": consumer["queue"], "vhost": call.vhost_of(connection.info.namespace)},
        "channel_details": {
            "name": _channel_name(connection, channel),
            "number": channel["number"],
            "connection_name": _name(connection),
            **_peer(connection),
            **_owner(call, connection),
        },
    }
