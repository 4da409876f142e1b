"""The recent history of the figures that a user may see."""

from __future__ import annotations

from gateways.http.api.call import Call, Json
from gateways.http.api.groups import find_group
from gateways.http.api.resources import find_subscription
from gateways.http.history import FIGURES, Key, subscription_key


async def overview(call: Call) -> Json:
    """Sums over what exists now, so that a deletion does not look like a change of rate."""
    rows, qualify = (await call.broker.overview.get().wait()).destinations, call.broker.names.qualify
    keys: list[Key] = [("destination", qualify(row.name)) for row in rows]
    queues = [key for key, row in zip(keys, rows, strict=True) if row.kind == "queue"]
    subscribed = [_key(call, row.name, each.kind, each.name) for row in rows for each in row.subscriptions]
    sums = {name: (name, keys) for name in ("published", "acked")}
    sums |= {"backlog": ("backlog", queues), "lag": ("backlog", subscribed)}
    return {"points": await call.history.points(sums)}


async def destination(call: Call, name: str, *, kind: str) -> Json:
    created_ms = (await call.find(kind, name)).created_ms  # an earlier one may have had the same name
    keys: list[Key] = [("destination", call.broker.names.qualify(name))]
    return {"points": await call.history.points({each: (each, keys) for each in FIGURES}, created_ms)}


async def subscription(call: Call, topic: str, name: str) -> Json:
    created_ms = (await call.find("topic", topic)).created_ms
    keys = [_key(call, topic, (await find_subscription(call, topic, name))["kind"], name)]
    sums = {each: (each, keys) for each in ("acked", "backlog", "leased")}
    return {"points": await call.history.points(sums, created_ms)}


async def group(call: Call, name: str) -> Json:
    await find_group(call, name)
    return {
        "points": await call.history.points({"lag": ("backlog", [("group", call.broker.names.qualify(name))])})
    }


def _key(call: Call, topic: str, kind: str, name: str) -> Key:
    qualify = call.broker.names.qualify
    return subscription_key(qualify(topic), kind, name if kind == "redis" else qualify(name))
