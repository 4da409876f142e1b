"""`plait namespace`: register, list and delete namespaces."""

from __future__ import annotations

from cyclopts import App

from plait import Client
from plait.cli.common.dry_run import DryRun, preview
from plait.cli.common.options import DEFAULT_OPTIONS, Flag, Options
from plait.cli.common.output import emit, print_json, print_table
from plait.cli.common.session import connected
from plait.common.escaping import escape
from plait.wire.native.requests.permissions import DeleteNamespace

app = App(name="namespace", help="Manage the namespaces in which users get permissions.")


@app.command
@connected
async def create(client: Client, name: str, /, *, adopt: Flag = False, options: Options = DEFAULT_OPTIONS) -> None:
    """Register a namespace, so that permissions in the default namespace do not reach it.

    Parameters
    ----------
    name
        1 to 40 letters, digits, _ and -.
    adopt
        Take over the existing queues and topics whose names begin with NAME and a dot.
    """
    adopted = await client.create_namespace(name, adopt=adopt)
    if options.json:
        print_json({"created": name, "adopted": adopted})
        return
    print(f"created namespace {name}")
    for resource in adopted:
        print(escape(f"adopted {resource}"))


@app.command(name="list")
@connected
async def list_(client: Client, *, options: Options = DEFAULT_OPTIONS) -> None:
    """List the registered namespaces."""
    namespaces = list(await client.namespaces())
    if options.json:
        print_json(namespaces)
    elif namespaces:
        columns = ["name", "queues", "topics"]
        # The broker reports a namespace's "vhost" only if that differs from its name, which is the default.
        if any("vhost" in namespace for namespace in namespaces):
            columns.append("vhost")
        print_table([{"vhost": namespace["name"]} | namespace for namespace in namespaces], columns)
    else:
        print("no namespaces are registered; add one with: plait namespace create NAME")


@app.command
@connected
async def delete(
    client: Client,
    name: str,
    /,
    *,
    force: Flag = False,
    dry_run: DryRun = False,
    options: Options = DEFAULT_OPTIONS,
) -> None:
    """Delete a namespace with its exchanges, policies, quotas and permissions.

    Parameters
    ----------
    name
        Name of the namespace.
    force
        Also delete its queues and topics, with their messages. Otherwise it must have none.
    """
    if dry_run:
        await preview(client, options, DeleteNamespace(name))
        return
    await client.delete_namespace(name, force=force)
    emit(options, {"deleted": name}, f"deleted namespace {name}")
