"""`plait group`: list, describe and delete consumer groups."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import trio
from cyclopts import App

from plait import Client, PlaitError
from plait.cli.common.completers import GroupName
from plait.cli.common.options import DEFAULT_OPTIONS, Options
from plait.cli.common.output import emit, print_json, print_table
from plait.cli.common.session import connected
from plait.cli.common.stuck import print_stuck, status_of

app = App(name="group", help="List, describe and delete consumer groups.")
LAG_WAIT_S = 2.0
MEMBER_COLUMNS = ("member", "client", "partitions")
PARTITION_COLUMNS = ("topic", "partition", "member", "target_member", "position", "lag")


@app.command(name="list")
@connected
async def list_(client: Client, *, options: Options = DEFAULT_OPTIONS) -> None:
    """List consumer groups with their lag.

    Lists the groups with members, and the Kafka groups with offsets. The table adds lag, as of about a second
    ago, and the stream subscriptions that have some. For lag as JSON, use `describe` or `plait top`.
    """
    found = await client.groups()
    if options.json:
        print_json(found)
        return
    overview = [*await client.overview("group"), *await client.overview("stream")]
    figures = {each["name"]: each for each in overview if each["kind"] == "group"}
    rows = {each["name"]: {**each, "lag": await _lag(client, each["name"], figures)} for each in found}
    for each in overview:
        if each["kind"] == "stream" and each["backlog"] and each["name"] in figures:
            lag = figures[each["name"]]["backlog"]
            row = rows.setdefault(each["name"], {"name": each["name"], "members": 0, "lag": lag, "topics": []})
            row["topics"] = sorted({*row["topics"], each["topic"]})
    for name, row in rows.items():
        row["topics"] = ", ".join(row["topics"])
        row["status"] = (
            status_of(figures[name]["stuck"], is_known=row["lag"] is not None) if name in figures else None
        )
    if rows:
        print_table([rows[name] for name in sorted(rows)], ("name", "members", "lag", "status", "topics"))
    else:
        print("no group has members; join one with: plait consume TOPIC --subscription NAME --group")


async def _lag(client: Client, name: str, figures: Mapping[str, dict[str, Any]]) -> int | None:
    """Return a group's lag, or None if it is unknown. A new group is not in the overview yet."""
    lag: int | None = figures[name]["backlog"] if name in figures else None
    if name not in figures:
        with trio.move_on_after(LAG_WAIT_S), suppress(PlaitError):
            topics = (await client.describe_group(name))["topics"]
            lag = sum(each["lag"] for topic in topics for each in topic["partitions"])
    return lag


@app.command
@connected
async def describe(client: Client, subscription: GroupName, /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """Show a consumer group's members, partition assignment and lag.

    POSITION is the committed offset. To reset it, use `kafka-consumer-groups --reset-offsets` for a Kafka group,
    and `plait subscription seek` for any other.

    Parameters
    ----------
    subscription
        Name of the subscription that the group reads.
    """
    found = await client.describe_group(subscription)
    if options.json:
        print_json(found)
        return
    partitions = [
        {**each, "topic": topic["name"], "target_member": each.get("meant_for")}
        for topic in found["topics"]
        for each in topic["partitions"]
    ]
    members = [
        {**each, "partitions": sum(one["member"] == each["member"] for one in partitions)}
        for each in found["members"]
    ]
    print_table(members, MEMBER_COLUMNS, f"group {subscription}")
    print()
    rows = [{**each, "position": each["position"] if each["position"] >= 0 else None} for each in partitions]
    print_table(rows, PARTITION_COLUMNS)
    for each in await client.overview("group"):
        if each["name"] == subscription and (not members or each["consumers"]):
            print_stuck(each["stuck"], f"group {subscription}")


@app.command
@connected
async def delete(client: Client, name: GroupName, /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """Delete a Kafka consumer group that has no members, with its offsets.

    For the offsets of any other group, use `plait subscription delete`.

    Parameters
    ----------
    name
        Group id.
    """
    await client.delete_group(name)
    emit(options, {"deleted": name}, f"deleted group {name}")
