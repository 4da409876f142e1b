"""The routes of RabbitMQ's management API for the AMQP connections of all nodes, and their channels and consumers.

A `Call` is one HTTP request. `selector(call)` returns a function that keeps only the columns that it asks for.
`lazy_listing(call, items, name_of, row_of)` returns a listing of the items.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from gateways.amqp.management.call import Call, Json, first_or_404
from gateways.amqp.management.listing import lazy_listing, listing, selector
from node.broker.overview.results import ConnectionDetails
from plait.wire.addresses import join_address, split_address
from replication.runtime.pacing import paced

DEFAULT_REASON = "Closed via management plugin"


class Consumer(NamedTuple):
    """A consumer with its connection and channel, as `amqp/details.py` describes them."""

    connection: ConnectionDetails
    channel: Json
    details: Json


async def find_all(call: Call, vhost: str | None = None) -> list[ConnectionDetails]:
    namespace = None if vhost is None else (await call.scope(vhost)).broker.names.name
    connections = await call.cluster.overview.connection_details("amqp").wait()
    return [
        connection for connection in connections if namespace is None or connection.info.namespace == namespace
    ]


async def search(call: Call, vhost: str | None = None) -> object:
    return await lazy_listing(call, await find_all(call, vhost), _name, lambda connection: _row(call, connection))


async def describe(call: Call, name: str) -> Json:
    return selector(call)(_row(call, await _find(call, name)))


async def close(call: Call, name: str) -> None:
    await close_all(call, [await _find(call, name)])


async def of_user(call: Call, user: str) -> object:
    return await listing(
        call, [_row(call, connection) for connection in await find_all(call) if connection.details["user"] == user]
    )


async def close_of_user(call: Call, user: str) -> None:
    await close_all(
        call, [connection for connection in await find_all(call) if connection.details["user"] == user]
    )


async def close_all(call: Call, connections: list[ConnectionDetails]) -> None:
    reason = call.http.headers.get(b"x-reason", b"").decode(errors="replace")[:200] or DEFAULT_REASON
    for connection in connections:
        await call.cluster.overview.close_connection(connection.info, reason).wait()


async def search_channels(call: Call, vhost: str | None = None) -> object:
    return await _list_channels(call, await find_all(call, vhost))


async def channels_of_connection(call: Call, name: str) -> object:
    return await _list_channels(call, [await _find(call, name)])


async def describe_channel(call: Call, name: str) -> Json:
    connection_name, _, _ = name.rpartition(" (")  # see `_channel_name`
    connection = await _find(call, connection_name)
    channel = first_or_404(
        [channel for channel in connection.details["channels"] if _channel_name(connection, channel) == name]
    )
    await call.rates.figures()  # updates `call.rates.latest` for `consumer_row`
    consumers = [consumer_row(call, connection, channel, consumer) for consumer in channel["consumers"]]
    return selector(call)(_channel_row(call, connection, channel) | {"consumer_details": consumers})


async def search_consumers(call: Call, vhost: str | None = None) -> object:
    await call.rates.figures()  # updates `call.rates.latest` for `consumer_row`
    consumers = [consumer async for consumer in paced(call.env.clock, _consumers(await find_all(call, vhost)))]
    return await lazy_listing(
        call,
        consumers,
        lambda consumer: consumer.details["consumer_tag"],
        lambda consumer: consumer_row(call, *consumer),
    )


async def consumers_by_queue(call: Call, vhost: str | None) -> dict[str, list[Consumer]]:
    """Group the consumers by the key of their queue or stream, which is its name with the namespace's prefix."""
    by_queue: dict[str, list[Consumer]] = {}
    async for consumer in paced(call.env.clock, _consumers(await find_all(call, vhost))):
        by_queue.setdefault(consumer.details["key"], []).append(consumer)
    return by_queue


async def _find(call: Call, name: str) -> ConnectionDetails:
    return first_or_404([connection for connection in await find_all(call) if _name(connection) == name])


async def _list_channels(call: Call, connections: list[ConnectionDetails]) -> object:
    channels = [(connection, channel) for connection in connections for channel in connection.details["channels"]]
    return await lazy_listing(
        call, channels, lambda pair: _channel_name(*pair), lambda pair: _channel_row(call, *pair)
    )


def _consumers(connections: list[ConnectionDetails]) -> Iterator[Consumer]:
    for connection in connections:
        for channel in connection.details["channels"]:
            for consumer in channel["consumers"]:
                yield Consumer(connection, channel, consumer)


def _name(connection: ConnectionDetails) -> str:
    return f"{connection.info.address} -> {join_address(connection.details['host'], connection.details['port'])}"


def _channel_name(connection: ConnectionDetails, channel: Json) -> str:
    return f"{_name(connection)} ({channel['number']})"


def _peer(connection: ConnectionDetails) -> Json:
    host, port = split_address(connection.info.address)
    return {"peer_host": host, "peer_port": port}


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
    """Describe a consumer. If its queue has a single active consumer, the queue's statistics say which one."""
    # "key" (the queue's full name) and "ids" (the broker's ids for the consumer) serve only for this lookup.
    figures = call.rates.latest.get(consumer["key"])
    active_id = figures.traffic.active_consumer if figures else None
    if active_id is None:
        status = "up"
    elif active_id in consumer["ids"]:
        status = "single_active"
    else:
        status = "waiting"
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
