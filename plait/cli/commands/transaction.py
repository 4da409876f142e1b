"""`plait transaction`: list, describe and abort transactions."""

from __future__ import annotations

from cyclopts import App

from plait import Client
from plait.cli.common.options import Options
from plait.cli.common.output import print_json, print_table
from plait.cli.common.session import with_client

app = App(name="transaction", help="List, describe and abort transactions.")
COLUMNS = ("name", "state", "producer_id", "epoch", "timeout_ms", "partitions", "why")


def _print(found: list[dict[str, object]]) -> None:
    rows = []
    for each in found:
        places = each["partitions"]
        assert isinstance(places, list), "as the broker lists them"
        rows.append({**each, "partitions": ", ".join(f"{one['name']}/{one['partition']}" for one in places)})
    print_table(rows, COLUMNS)


@app.command(name="list")
def list_(*, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """List the transactions that have not ended."""

    async def work(client: Client) -> None:
        found = list(await client.transactions())
        if options.json:
            print_json(found)
        elif found:
            _print(found)
        else:
            print("all transactions have ended")

    return with_client(options, work)


@app.command
def describe(name: str, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Show the newest transaction of a name: its state, where it is, and why it was given up, if it was."""

    async def work(client: Client) -> None:
        found = await client.describe_transaction(name)
        if options.json:
            print_json(found)
        else:
            _print([found])

    return with_client(options, work)


@app.command
def abort(name: str, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Give up the transaction of a name, whoever has it: nothing of it counts. One that is decided stays so."""

    async def work(client: Client) -> None:
        found = await client.abort_transaction(name)
        if options.json:
            print_json(found)
        else:
            _print([found])

    return with_client(options, work)
