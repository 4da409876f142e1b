"""`--dry-run`: asks the broker what a request would do, and prints the answer."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Annotated, Any

import trio
from cyclopts import Parameter
from msgspec.structs import replace

from plait import Client, PlaitError
from plait.cli.common.options import Flag, Options
from plait.cli.common.output import print_json, print_line, print_table
from plait.client.network.connection import LONG_REQUEST_S
from plait.common.exit_codes import print_error
from plait.common.plural import plural
from plait.wire.native.declaration import Request
from plait.wire.native.frames import encode_plain
from plait.wire.native.requests.definitions import PreviewRequest
from plait.wire.native.responses import Described

DryRun = Annotated[
    Flag, Parameter(help="Change nothing. List the affected queues and the messages that would go.")
]
DEPENDENTS_S = 3.0


async def long_request(client: Client, request: Request, payload: bytes) -> dict[str, Any]:
    answer = await client._connection.request(
        lambda: request, Described, payload=[payload], response_s=LONG_REQUEST_S
    )
    return answer.description


async def try_request(client: Client, request: Request) -> dict[str, Any]:
    """Ask the broker what `request` would do, without running it, and return the report."""
    # `request` travels as the payload of a PreviewRequest, in the form of its head: the list of its fields. The
    # broker parses it, so it needs a valid correlation id. The connection sets only the outer request's id.
    encoded = encode_plain(replace(request, correlation=1).head())
    return await long_request(client, PreviewRequest(), encoded)


async def preview(client: Client, options: Options, request: Request) -> None:
    report = await try_request(client, request)
    if options.json:
        print_json(report)
    else:
        print_preview(report)


async def preview_loss(client: Client, options: Options, request: Request) -> None:
    """Print what a deletion or a purge would lose."""
    loss = await try_request(client, request)
    if options.json:
        print_json(loss)
        return
    print_line(f"dry run: {loss['summary']}")
    for sentence in (*loss["consequences"], *loss["dependents"]):
        print_line(sentence)


@asynccontextmanager
async def warning_of_dependents(client: Client, request: Request) -> AsyncIterator[None]:
    """Once the block has carried out a deletion, print what that has taken from other queues and exchanges."""
    dependents = []
    with trio.move_on_after(DEPENDENTS_S), suppress(PlaitError):  # the deletion must not depend on its preview
        dependents = (await try_request(client, request))["dependents"]
    yield
    for sentence in dependents:
        print_error(f"warning: {sentence}")


def print_preview(report: dict[str, Any]) -> None:
    rows = [queue | {"changes": _changes(queue["changes"])} for queue in report["queues"]]
    if rows:
        print_table(rows, ("name", "kind", "messages", "removed", "changes", "note"))
    hidden = report["affected"] - len(rows)
    if hidden:
        print(f"{hidden:,} not listed")
    affected = plural(report["affected"], "queue or topic", "queues and topics")
    unknown = f", not counting {report['unavailable']:,} unavailable" if report["unavailable"] else ""
    print(f"dry run: would affect {affected} and remove {plural(report['removed'], 'stored message')}{unknown}")
    if report["at_risk"]:
        print(f"up to {report['at_risk']:,} more can go soon afterwards; see the notes")


def _changes(changes: dict[str, Any]) -> str:
    """Format each setting's old and new value, as in "max_deliveries: none -> 5"."""
    parts = []
    for name, old_and_new in changes.items():
        texts = ["none" if value is None else str(value) for value in old_and_new]
        parts.append(f"{name}: {' -> '.join(texts)}")
    return ", ".join(parts)
