"""`plait namespace`: register, list and delete namespaces."""

from __future__ import annotations

from cyclopts import App

from plait import Client
from plait.cli.common.options import Flag, Options
from plait.cli.common.output import print_json, print_table
from plait.cli.common.session import with_client
from plait.config.escaping import escape

app = App(name="namespace", help="Manage the namespaces in which users get permissions.")


@app.command
def create(name: str, /, *, adopt: Flag = False, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Register a namespace, so that permissions in the default namespace do not reach it.

    Parameters
    ----------
    name
        1 to 40 letters, digits, _ and -.
    adopt
        Take over the existing queues and topics whose names begin with NAME and a dot.
    """

    async def work(client: Client) -> None:
        adopted = await client.create_namespace(name, adopt=adopt)
        if options.json:
            print_json({"created": name, "adopted": adopted})
            return
        print(f"created namespace {name}")
        for each in adopted:
            print(escape(f"adopted {each}"))

    return with_client(options, work)


@app.command(name="list")
def list_(*, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """List the registered namespaces."""

    async def work(client: Client) -> None:
        found = list(await client.namespaces())
        if options.json:
            print_json(found)
        elif found:
            print_table(found, ("name", "queues", "topics"))
        else:
            print("no namespaces are registered; add one with: plait namespace create NAME")

    return with_client(options, work)


@app.command
def delete(name: str, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Delete an empty namespace and all permissions in it.

    Parameters
    ----------
    name
        Name of the namespace.
    """

    async def work(client: Client) -> None:
        await client.delete_namespace(name)
        if options.json:
            print_json({"deleted": name})
        else:
            print(f"deleted namespace {name}")

    return with_client(options, work)
