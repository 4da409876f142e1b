"""`--dry-run`: asks the broker what a request would do, and prints the answer."""

from __future__ import annotations

from typing import Annotated, Any

from cyclopts import Parameter
from msgspec.structs import replace

from plait import Client
from plait.cli.common.options import Flag, Options
from plait.cli.common.output import print_json, print_table
from plait.client.network.connection import LONG_REQUEST_S
from plait.common.plural import plural
from plait.wire.native.declaration import Request
from plait.wire.native.frames import encode_plain
from plait.wire.native.requests.definitions import PreviewRequest
from plait.wire.native.responses import Described

DryRun = Annotated[
    Flag, Parameter(help="Change nothing. List the affected queues and the messages that would go.")
]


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
