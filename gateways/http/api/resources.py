"""Lists and details of nodes, queues, topics, subscriptions, groups, exchanges and connections.

Figures come from the broker's overview, which needs no quorum. Details that do need a quorum are null while there
is none: `try_detail` then returns the error in their place. `find_row` waits briefly for a name that is newer than
the overview.

In the overview, a subscription's kind changes from "stream" to "group" while it has members. `stable_kind` always
gives "stream" for these, so that the API's kind does not change.
"""

from __future__ import annotations

from msgspec.structs import asdict

from gateways.http.api.call import Call, Json, Params, fields_of
from gateways.http.api.listing import ListQuery, is_stuck, page_of
from gateways.http.api.lookup import find_row, try_detail
from node.broker.auth.access_control import RIGHTS
from node.broker.overview.results import Overview, Subscription, stable_kind, total
from plait.wire.errors import BadRequest


class SubscriptionQuery(Params, frozen=True):
    kind: str = ""  # "" matches any kind


class ExchangeQuery(ListQuery, frozen=True):
    all_namespaces: bool = False


async def overview(call: Call) -> Json:
    figures = await call.broker.overview.get().wait()
    rows = figures.destinations
    queues = [row for row in rows if row.kind == "queue"]
    subscribed = [subscription for row in rows for subscription in row.subscriptions]
    summed = (
        "published",
        "consumed",
        "acked",
        "leased",
        "consumers",
        "size_bytes",
        "dead_letters",
        "unavailable_partitions",
        "under_replicated_partitions",
    )
    complete = _lists_all_subscriptions(figures)
    return {
        "time_ms": figures.time_ms,
        "missing_nodes": figures.missing_nodes,
        "mismatched_groups": figures.mismatched_groups,
        "queues": len(queues),
        "topics": len(rows) - len(queues),
        "subscriptions": len(subscribed) if complete else None,
        "groups": len(figures.groups) if figures.groups_complete else None,
        "backlog": total([row.backlog for row in queues]),
        "lag": total([subscription.backlog for subscription in subscribed]) if complete else None,
        "stuck": sum(is_stuck(row.stuck) for row in rows)
        + sum(is_stuck(subscription.stuck) for subscription in subscribed),
        **{name: total([getattr(row, name) for row in rows]) for name in summed},
    }


async def denied(call: Call) -> Json:
    # `call.denials` tells the console which actions the user may not take.
    return {"denied": call.denials.general()}


async def nodes(call: Call) -> object:
    return await call.broker.cluster.status().wait()


async def advice(call: Call) -> Json:
    return {"advice": await call.broker.cluster.advice()}


async def destinations(call: Call, *, kind: str) -> Json:
    figures = await call.broker.overview.get().wait()
    page = await page_of(call, [row for row in figures.destinations if row.kind == kind], figures.time_ms)
    return page | {"items": [_with_subscriptions(fields_of(row), figures) for row in page["items"]]}


async def destination(call: Call, name: str, *, kind: str) -> Json:
    await call.find(kind, name)  # raises unless it exists and the user may see it
    row = await find_row(
        call,
        kind,
        name,
        lambda figures: [destination for destination in figures.destinations if destination.name == name],
    )
    info, error = await try_detail(call, call.broker.admin.describe(name, available=True).wait())
    if info is not None and "paused" in info.settings:  # the overview may predate a pause
        row["paused"] = info.settings["paused"]
    return _with_subscriptions(row, await call.broker.overview.get().wait()) | {
        "rights": call.broker.topology.rights(name),
        "denied": call.denials.destination(kind, name),
        "settings": info.settings if info else None,
        "setting_sources": (info.setting_sources or {}) if info else None,
        "partitions_detail": info.partitions_detail if info else None,
        "discarded": (info.discarded or {}) if info else None,
        "dead_letter_missing": bool(info and info.dead_letter_missing),
        "tenants": (info.tenants or []) if info else None,
        "detail_error": error,
    }


async def subscriptions(call: Call) -> Json:
    figures = await call.broker.overview.get().wait()
    rows = [
        {"topic": row.name} | _subscription(subscription)
        for row in figures.destinations
        for subscription in row.subscriptions
    ]
    return await page_of(
        call, rows, figures.time_ms, ("topic", "name"), complete=_lists_all_subscriptions(figures)
    )


async def find_subscription(call: Call, topic: str, name: str) -> Json:
    kind = call.query(SubscriptionQuery).kind

    def select(figures: Overview) -> list[object]:
        rows: list[Subscription] = []
        for destination in figures.destinations:
            if destination.name == topic:
                rows += destination.subscriptions
        return [
            subscription
            for subscription in rows
            if subscription.name == name and kind in ("", stable_kind(subscription.kind))
        ]

    row = await find_row(call, "subscription", name, select, _lists_all_subscriptions)
    return row | {"kind": stable_kind(row["kind"])}


async def subscription(call: Call, topic: str, name: str) -> Json:
    await call.find("topic", topic)
    row = await find_subscription(call, topic, name)
    infos, error = await try_detail(call, call.broker.admin.subscriptions(topic, available=True).wait())
    matching = (info for info in infos or () if (info.subscription, info.kind) == (name, row["kind"]))
    row["denied"] = call.denials.subscription(topic, name)
    rights = call.broker.topology.rights(topic)
    return row | {"topic": topic, "rights": rights, "detail": next(matching, None), "detail_error": error}


async def exchanges(call: Call) -> Json:
    namespace = call.broker.names.name
    namespaces = [namespace]
    searched = ["name"]
    if call.query(ExchangeQuery).all_namespaces:
        if namespace:
            raise BadRequest(f"all_namespaces cannot be combined with the namespace {namespace!r}; remove one")
        namespaces = call.broker.topology.namespaces()
        searched = ["namespace", "name"]
    time_ms = call.env.clock.wall_ms()
    rows = await call.broker.exchanges.with_counts(namespaces)
    return await page_of(call, rows, time_ms, searched, shape=ExchangeQuery)


async def exchange(call: Call, name: str) -> Json:
    service = call.broker.exchanges
    info = await service.describe(name, local=True).wait()
    bindings = await service.bindings(name, local=True).wait() if service.may(name, "read") else None
    return asdict(info) | {
        "bindings": bindings,
        "rights": [right for right in RIGHTS if service.may(name, right)],
        "denied": call.denials.exchange(name),
        "unbind_denied": call.denials.unbind(bindings or []),
    }


def _lists_all_subscriptions(figures: Overview) -> bool:
    """Return whether every node that knows of subscriptions has reported.

    Coordinators report the groups and stream subscriptions, and partition leaders the Redis groups.
    """
    topics = (row for row in figures.destinations if row.kind == "topic")
    return figures.groups_complete and not any(row.unavailable_partitions for row in topics)


def _with_subscriptions(row: Json, figures: Overview) -> Json:
    """Format a destination's subscriptions, and add whether the list is complete. A queue's always is."""
    complete = row["kind"] == "queue" or (figures.groups_complete and not row["unavailable_partitions"])
    return row | {"subscriptions": [*map(_subscription, row["subscriptions"])], "subscriptions_complete": complete}


def _subscription(row: Subscription) -> Json:
    return fields_of(row) | {"kind": stable_kind(row.kind)}
