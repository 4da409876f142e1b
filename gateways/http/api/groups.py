"""Native and Kafka consumer groups, with their offsets and members."""

from __future__ import annotations

from gateways.http.api.call import Call, Json, fields_of
from gateways.http.api.listing import page_of
from gateways.http.api.lookup import find_row, try_detail
from plait.wire.errors import NotFound
from replication.runtime.pacing import paced


async def search(call: Call) -> Json:
    overview = await call.broker.overview.get().wait()
    rows = [
        {name: value for name, value in fields_of(group).items() if name != "offsets"}
        async for group in paced(call.env.clock, overview.groups)
    ]
    return await page_of(call, rows, overview.time_ms, complete=overview.groups_complete)


async def find_group(call: Call, name: str) -> Json:
    """Return a group's row of the overview. A missing one is NotFound only if all coordinators have reported."""
    return await find_row(
        call,
        "group",
        name,
        select=lambda overview: [group for group in overview.groups if group.name == name],
        is_complete=lambda overview: overview.groups_complete,
    )


async def delete(call: Call, name: str) -> Json:
    await call.broker.classic_groups.delete(name).wait()
    return {}


async def describe(call: Call, name: str) -> Json:
    row = await find_group(call, name)
    members: list[Json] | None = []
    error = None
    if row["members"]:
        members, error = await try_detail(call, _members(call, name))
    row["denied"] = call.denials.group(name, row["topics"])  # the actions that this user may not take
    return row | {"members_detail": members, "detail_error": error}


async def _members(call: Call, name: str) -> list[Json]:
    try:
        group = await call.broker.groups.describe(name).wait()
    except NotFound:  # the last member has just left
        return []
    assigned: dict[str, dict[str, list[int]]] = {}  # partition numbers by member and topic
    for topic in group.topics:
        for partition in topic.partitions:
            assigned.setdefault(partition.member, {}).setdefault(topic.name, []).append(partition.partition)
    return [fields_of(member) | {"assignment": assigned.get(member.member, {})} for member in group.members]
