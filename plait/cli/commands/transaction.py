"""`plait transaction`: list, describe and abort transactions."""

from __future__ import annotations

from cyclopts import App

from plait import Client
from plait.cli.common.options import Options
from plait.cli.common.output import print_json, print_table
from plait.cli.common.session import with_client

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
def list_(*, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """List the transactions in progress."""

    async def work(client: Client) -> None:
        found = list(await client.transactions())
        if options.json:
            print_json(found)
        elif found:
            _print(found)
        else:
            print("no transactions in progress")

    return with_client(options, work)


@app.command
def describe(name: str, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Show the state, partitions and abort reason of the latest transaction with this name.

    Parameters
    ----------
    name
        Transaction name, as shown by `plait transaction list`.
    """

    async def work(client: Client) -> None:
        found = await client.describe_transaction(name)
        if options.json:
            print_json(found)
        else:
            _print([found])

    return with_client(options, work)


@app.command
def abort(name: str, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Abort any client's transaction by name. Has no effect if it is already committing or has ended.

    Parameters
    ----------
    name
        Transaction name, as shown by `plait transaction list`.
    """

    async def work(client: Client) -> None:
        found = await client.abort_transaction(name)
        if options.json:
            print_json(found)
        else:
            _print([found])

    return with_client(options, work)
