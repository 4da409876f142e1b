"""`plait transaction`: list, describe and abort transactions."""

from __future__ import annotations

from cyclopts import App

from plait import Client
from plait.cli.common.options import DEFAULT_OPTIONS, Options
from plait.cli.common.output import print_json, print_table
from plait.cli.common.session import connected

app = App(name="transaction", help="List, describe and abort transactions.")
COLUMNS = ("name", "state", "producer_id", "epoch", "timeout_ms", "partitions", "reason")


def _print(found: list[dict[str, object]]) -> None:
    rows = []
    for each in found:
        partitions = each["partitions"]
        assert isinstance(partitions, list), "the broker returns partitions as a list"
        names = ", ".join(f"{one['name']}/{one['partition']}" for one in partitions)
        rows.append({**each, "partitions": names, "reason": each.get("why")})
    print_table(rows, COLUMNS)


@app.command(name="list")
@connected
async def list_(client: Client, *, options: Options = DEFAULT_OPTIONS) -> None:
    """List the transactions in progress."""
    found = list(await client.transactions())
    if options.json:
        print_json(found)
    elif found:
        _print(found)
    else:
        print("no transactions in progress")


@app.command
@connected
async def describe(client: Client, name: str, /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """Show the state, partitions and abort reason of the latest transaction with this name.

    Parameters
    ----------
    name
        Transaction name, as shown by `plait transaction list`.
    """
    found = await client.describe_transaction(name)
    if options.json:
        print_json(found)
    else:
        _print([found])


@app.command
@connected
async def abort(client: Client, name: str, /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """Abort any client's transaction by name. Has no effect if it is already committing or has ended.

    Parameters
    ----------
    name
        Transaction name, as shown by `plait transaction list`.
    """
    found = await client.abort_transaction(name)
    if options.json:
        print_json(found)
    else:
        _print([found])
