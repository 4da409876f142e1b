"""`plait node`: drain, reactivate and remove nodes."""

from __future__ import annotations

from typing import Any, Literal

import anyio
from cyclopts import App

from plait import Client
from plait.cli.common.options import Options
from plait.cli.common.output import print_json
from plait.cli.common.session import with_client

app = App(name="node", help="Drain, reactivate and remove nodes.")

POLL_INTERVAL_S = 0.25
"""Interval between status checks with --wait."""


@app.command
def drain(node: int, /, *, wait: bool = False, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Move a node's leaderships and replicas to other nodes.

    The node gets no new replicas. It keeps any replica that no other node can take.

    Parameters
    ----------
    node
        Node ID, as shown by `plait cluster status`.
    wait
        Wait until the node leads no partitions.
    """
    return _set_state(options, node, "draining", wait=wait)


@app.command
def activate(node: int, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Return a drained node to service, or cancel a removal in progress.

    Parameters
    ----------
    node
        Node ID, as shown by `plait cluster status`.
    """
    return _set_state(options, node, "active", wait=False)


@app.command
def remove(node: int, /, *, wait: bool = False, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Permanently remove a running or dead node from the cluster.

    Its replicas are first copied to other nodes. Node IDs are never reused, but the machine can return as a new
    node with an empty data directory and --join.

    Parameters
    ----------
    node
        Node ID, as shown by `plait cluster status`.
    wait
        Wait until the node has left the cluster.
    """
    return _set_state(options, node, "leaving", wait=wait)


def _set_state(options: Options, node: int, state: Literal["active", "draining", "leaving"], *, wait: bool) -> int:
    async def work(client: Client) -> None:
        await client.change_node(node, state)
        while wait and not _is_done(await client.cluster_status(), node):  # noqa: ASYNC110 - polls the broker
            await anyio.sleep(POLL_INTERVAL_S)
        if options.json:
            print_json({"node": node, "state": state})
        else:
            print(f"node {node} is {state}" + (": complete" if wait else ""))

    return with_client(options, work)


def _is_done(status: dict[str, Any], node: int) -> bool:
    found = next((each for each in status["nodes"] if each["node"] == node), None)
    return found is None or (found["state"] == "draining" and not found.get("leads"))
