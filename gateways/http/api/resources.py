"""Lists and details of nodes, queues, topics, subscriptions, groups, exchanges and connections.

Figures come from the broker's overview, which needs no quorum. Details that need one are null without it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio
from msgspec.structs import asdict

from gateways.http.api.call import Call, Json, Params, fields_of
from gateways.http.api.listing import page_of
from node.broker.overview_results import Overview
from plait.wire.errors import NotFound, PlaitError, TimedOut

T = TypeVar("T")
DETAIL_S = 2.0
"""How long a response waits for the details that need a quorum."""
NEW_ROW_MS = 1_500
"""How long a request waits for a name that is newer than the cached overview."""
NEW_ROW_POLL_MS = 100


class SubscriptionQuery(Params, frozen=True):
    kind: str = ""


async def overview(call: Call) -> Json:
    found = await call.broker.overview.get().wait()
    rows = found.destinations
    queues = [row for row in rows if row.kind == "queue"]
    subscribed = [each for row in rows for each in row.subscriptions]
    summed = (
        *("published", "consumed", "leased", "consumers", "size_bytes"),
        *("unavailable_partitions", "under_replicated_partitions"),
    )
    return {
        "time_ms": found.time_ms,
        "missing_nodes": found.missing_nodes,
        "queues": len(queues),
        "topics": len(rows) - len(queues),
        "subscriptions": len(subscribed),
        "groups": len(found.groups),
        "backlog": sum(row.backlog for row in queues),
        "lag": sum(each.backlog for each in subscribed),
        "stuck": sum(bool(row.stuck) for row in rows) + sum(bool(each.stuck) for each in subscribed),
        **{name: sum(getattr(row, name) for row in rows) for name in summed},
    }


async def nodes(call: Call) -> object:
    return await call.broker.cluster.status().wait()


async def connections(call: Call) -> Json:
    rows = await call.broker.overview.connections().wait()
    names = ("node", "protocol", "user", "address", "client_name")
    return page_of(call, rows, call.env.clock.wall_ms(), names)


async def destinations(call: Call, *, kind: str) -> Json:
    found = await call.broker.overview.get().wait()
    return page_of(call, [row for row in found.destinations if row.kind == kind], found.time_ms)


async def destination(call: Call, name: str, *, kind: str) -> Json:
    await call.find(kind, name)
    row = await _row(call, kind, name, lambda found: [each for each in found.destinations if each.name == name])
    info, error = await _detail(call, call.broker.admin.describe(name).wait())
    if info is not None and "paused" in info.settings:  # the overview may predate a pause
        row["paused"] = info.settings["paused"]
    return row | {
        "rights": call.broker.topology.rights(name),
        "settings": info and info.settings,
        "partitions_detail": info and info.partitions_detail,
        "discarded": info and (info.discarded or {}),
        "detail_error": error,
    }


async def subscriptions(call: Call) -> Json:
    found = await call.broker.overview.get().wait()
    rows = [{"topic": row.name} | fields_of(each) for row in found.destinations for each in row.subscriptions]
    return page_of(call, rows, found.time_ms, ("topic", "name"))


async def subscription(call: Call, topic: str, name: str) -> Json:
    kind = call.query(SubscriptionQuery).kind
    await call.find("topic", topic)

    def select(found: Overview) -> list[object]:
        rows = (each for row in found.destinations if row.name == topic for each in row.subscriptions)
        return [each for each in rows if each.name == name and kind in ("", each.kind)]

    row = await _row(call, "subscription", name, select)
    infos, error = await _detail(call, call.broker.admin.subscriptions(topic).wait())
    described_as = "stream" if row["kind"] == "group" else row["kind"]
    same = (each for each in infos or () if (each.subscription, each.kind) == (name, described_as))
    rights = call.broker.topology.rights(topic)
    return row | {"topic": topic, "rights": rights, "detail": next(same, None), "detail_error": error}


async def groups(call: Call) -> Json:
    found = await call.broker.overview.get().wait()
    return page_of(call, found.groups, found.time_ms)


async def group(call: Call, name: str) -> Json:
    row = await _row(call, "group", name, lambda found: [each for each in found.groups if each.name == name])
    offsets, error = await _detail(call, _group_offsets(call, name, row["topics"]))
    return row | {"offsets": offsets, "detail_error": error}


async def exchanges(call: Call) -> Json:
    return page_of(call, await call.broker.exchanges.names().wait(), call.env.clock.wall_ms())


async def exchange(call: Call, name: str) -> Json:
    service = call.broker.exchanges
    info = await service.describe(name).wait()
    return asdict(info) | {"bindings": await service.bindings(name).wait() if service.may(name, "read") else None}


async def _group_offsets(call: Call, name: str, topics: list[str]) -> list[Json]:
    fetched = await call.broker.kafka_groups.fetch(name, None).wait()  # native groups share this store
    committed = {(each.topic_id, each.partition): each.offset for each in fetched.offsets}
    rows = []
    for topic in topics:
        info = await call.broker.admin.describe(topic).wait()
        for each in info.partitions_detail:
            offset = committed.get((info.id, each.partition))
            lag = None if offset is None else max(0, each.end - max(offset, each.start))
            rows.append(
                {"topic": topic, "partition": each.partition, "committed": offset, "end": each.end, "lag": lag}
            )
    return rows


async def _row(call: Call, kind: str, name: str, select: Callable[[Overview], list[T]]) -> Json:
    """Return the first row that `select` finds in the overview. Raises NotFound."""
    clock = call.env.clock
    deadline_ns = clock.monotonic_ns() + NEW_ROW_MS * 1_000_000
    while True:
        found = await call.broker.overview.get().wait()
        if rows := select(found):
            return fields_of(rows[0]) | {"time_ms": found.time_ms}
        if clock.monotonic_ns() >= deadline_ns:
            raise NotFound(f"there is no {kind} {name!r:.300}")
        await clock.sleep_until(clock.monotonic_ns() + NEW_ROW_POLL_MS * 1_000_000)


async def _detail(call: Call, work: Awaitable[T]) -> tuple[T | None, Json | None]:
    """Return the result of `work`, or the reason why there is none."""
    error: PlaitError = TimedOut(f"no response came within {DETAIL_S:g} s; a majority of the replicas must be up")
    with trio.move_on_after(DETAIL_S):
        try:
            return await work, None
        except PlaitError as failure:
            error = call.broker.names.error(failure)
    return None, {"error": error.message, "code": error.code}
