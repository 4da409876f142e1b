"""`plait import`: create another broker's topology."""

from __future__ import annotations

import sys
import zlib
from pathlib import Path
from typing import Annotated, Any

from cyclopts import App, Parameter

from plait import Client
from plait.cli.common.dry_run import DryRun, long_request, print_preview
from plait.cli.common.options import DEFAULT_OPTIONS, Flag, Options
from plait.cli.common.output import print_json, print_table
from plait.cli.common.session import usage_error, with_client
from plait.common import exit_codes
from plait.common.plural import plural
from plait.config.paths import expand_home
from plait.wire.native.requests.definitions import ImportDefinitions
from plait.wire.rabbitmq_definitions import parse_definitions

app = App(name="import", help="Import another broker's definitions.")


@app.command
def rabbitmq(
    file: Annotated[str, Parameter(allow_leading_hyphen=True)],
    /,
    *,
    dry_run: DryRun = False,
    keep_existing: Flag = False,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Create the vhosts, policies, exchanges, queues, bindings, users and permissions of a RabbitMQ export.

    Lists what it could not map, and exits with 1 if one of these objects could not be created. As in RabbitMQ, it
    keeps existing queues and exchanges, updates the rest and deletes no object, so it can be repeated.
    The export of a single vhost goes to --namespace.

    Parameters
    ----------
    file
        Output of `rabbitmqctl export_definitions`, or - for standard input.
    keep_existing
        Do not update existing vhosts, policies, users and permissions.
    """
    try:
        data = sys.stdin.buffer.read() if file == "-" else Path(expand_home(file)).read_bytes()
        parse_definitions(data)  # only to refuse an invalid file before connecting
    except (OSError, ValueError) as error:
        return usage_error(f"cannot import {file}: {error}")

    unmapped: list[dict[str, Any]] = []

    async def work(client: Client) -> None:
        request = ImportDefinitions(dry_run, keep_existing)
        report = await long_request(client, request, zlib.compress(data))
        unmapped.extend(report["unmapped"])
        if options.json:
            print_json(report)
            return
        print("would create" if dry_run else "created", _listing(report["created"]) or "nothing")
        if existing := _listing(report["existing"]):
            print(f"already there: {existing}")
        if updated := _listing(report["updated"]):
            print(f"of these, {'would update' if dry_run else 'updated'} {updated}")
        for failed, title in ((False, "Not mapped:"), (True, "Not created:")):
            rows = [item for item in unmapped if item["failed"] == failed]
            if rows:
                print()
                print_table(rows, ("kind", "vhost", "name", "reason"), title)
        if dry_run:
            print()
            print_preview(report["preview"])

    code = with_client(options, work)
    if code != exit_codes.DONE:
        return code
    return exit_codes.FAILED if any(item["failed"] for item in unmapped) else exit_codes.DONE


def _listing(counts: dict[str, int]) -> str:
    parts = []
    for kind, count in counts.items():
        if count:
            parts.append(plural(count, kind, "policies") if kind == "policy" else plural(count, kind))
    return ", ".join(parts)
