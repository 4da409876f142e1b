"""`plait group`: list, describe and delete consumer groups."""

from __future__ import annotations

from cyclopts import App

from plait import Client
from plait.cli.common.options import DEFAULT_OPTIONS, Options
from plait.cli.common.output import emit, print_json, print_table
from plait.cli.common.session import connected

app = App(name="group", help="List, describe and delete consumer groups.")
MEMBER_COLUMNS = ("member", "client", "partitions")
PARTITION_COLUMNS = ("topic", "partition", "member", "target_member", "position", "lag")


@app.command(name="list")
@connected
async def list_(client: Client, *, options: Options = DEFAULT_OPTIONS) -> None:
    """List the consumer groups that have members, and the Kafka groups that have offsets."""
    found = await client.groups()
    if options.json:
        print_json(found)
        return
    rows = [{**each, "topics": ", ".join(each["topics"])} for each in found]
    if rows:
        print_table(rows, ("name", "members", "topics"))
    else:
        print("no group has members; join one with: plait consume TOPIC --subscription NAME --group")


@app.command
@connected
async def describe(client: Client, subscription: str, /, *, options: Options = DEFAULT_OPTIONS) -> None:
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


@app.command
@connected
async def delete(client: Client, name: str, /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """Delete a Kafka consumer group that has no members, with its offsets.

    For the offsets of any other group, use `plait subscription delete`.

    Parameters
    ----------
    name
        Group id.
    """
    await client.delete_group(name)
    emit(options, {"deleted": name}, f"deleted group {name}")
