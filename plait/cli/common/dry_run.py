"""`--dry-run`: asks the broker what a request would do, and prints the answer."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated, Any

from cyclopts import Parameter

from plait import Client
from plait.cli.common.options import Flag, Options
from plait.cli.common.output import print_json, print_table
from plait.client.network.connection import LONG_REQUEST_S
from plait.wire.errors import UnsupportedVersion
from plait.wire.native.declaration import Request
from plait.wire.native.features import FEATURE_DEFINITIONS
from plait.wire.native.frames import encode_plain
from plait.wire.native.requests.definitions import PreviewRequest
from plait.wire.native.responses import Described
from plait.wire.plural import plural

DryRun = Annotated[
    Flag, Parameter(help="Change nothing. List the affected queues and the messages that would go.")
]


def check_supported(client: Client) -> None:
    if not client._connection.supports(FEATURE_DEFINITIONS):
        raise UnsupportedVersion("this needs a broker of version 0.3 or newer; upgrade it, or use its own CLI")


async def long_request(client: Client, request: Request, payload: bytes) -> dict[str, Any]:
    check_supported(client)
    answer = await client._connection.request(
        lambda: request, Described, payload=[payload], response_s=LONG_REQUEST_S
    )
    return answer.description


async def try_request(client: Client, request: Request) -> dict[str, Any]:
    return await long_request(client, PreviewRequest(0), encode_plain(replace(request, correlation=1).head()))


async def preview(client: Client, options: Options, request: Request) -> None:
    found = await try_request(client, request)
    (print_json if options.json else print_preview)(found)


def print_preview(found: dict[str, Any]) -> None:
    if rows := [each | {"changes": _changes(each["changes"])} for each in found["queues"]]:
        print_table(rows, ("name", "kind", "messages", "removed", "changes", "note"))
    if hidden := found["affected"] - len(rows):
        print(f"{hidden:,} not listed")
    affected = plural(found["affected"], "queue or topic", "queues and topics")
    unknown = f", not counting {found['unavailable']:,} unavailable" if found["unavailable"] else ""
    print(f"dry run: would affect {affected} and remove {plural(found['removed'], 'stored message')}{unknown}")
    if found["at_risk"]:
        print(f"up to {found['at_risk']:,} more can go soon afterwards; see the notes")


def _changes(changes: dict[str, Any]) -> str:
    shown = {
        name: " -> ".join("none" if each is None else str(each) for each in pair) for name, pair in changes.items()
    }
    return ", ".join(f"{name}: {text}" for name, text in shown.items())
