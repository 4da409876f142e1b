"""Native and Kafka consumer groups, with their offsets and members."""

from __future__ import annotations

from gateways.http.api.call import Call, Json, fields_of
from gateways.http.api.listing import page_of
from gateways.http.api.lookup import find_row, try_detail
from plait.wire.errors import NotFound
from replication.runtime.pacing import paced


async def search(call: Call) -> Json:
    found = await call.broker.overview.get().wait()
    rows = [
        {name: value for name, value in fields_of(each).items() if name != "offsets"}
        async for each in paced(call.env.clock, found.groups)
    ]
    return await page_of(call, rows, found.time_ms, complete=found.groups_complete)


async def find_group(call: Call, name: str) -> Json:
    return await find_row(
        call,
        "group",
        name,
        lambda found: [each for each in found.groups if each.name == name],
        lambda found: found.groups_complete,
    )


async def delete(call: Call, name: str) -> Json:
    await call.broker.classic_groups.delete(name).wait()
    return {}


async def describe(call: Call, name: str) -> Json:
    row = await find_group(call, name)
    members, error = await try_detail(call, _members(call, name)) if row["members"] else ([], None)
    row["denied"] = call.denials.group(name, row["topics"])
    return row | {"members_detail": members, "detail_error": error}


async def _members(call: Call, name: str) -> list[Json]:
    try:
        group = await call.broker.groups.describe(name).wait()
    except NotFound:  # the last member has just left
        return []
    assigned: dict[str, dict[str, list[int]]] = {}
    for topic in group.topics:
        for each in topic.partitions:
            assigned.setdefault(each.member, {}).setdefault(topic.name, []).append(each.partition)
    return [fields_of(each) | {"assignment": assigned.get(each.member, {})} for each in group.members]
