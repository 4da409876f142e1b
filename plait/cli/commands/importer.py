"""`plait import`: create another broker's topology."""

from __future__ import annotations

import sys
from dataclasses import replace
from pathlib import Path
from typing import Annotated

from cyclopts import App, Parameter
from msgspec.structs import asdict

from plait import Client
from plait.cli.common.options import DEFAULT_OPTIONS, Options
from plait.cli.common.output import print_json, print_table
from plait.cli.common.server import choose_server
from plait.cli.common.session import open_client, usage_error, with_client
from plait.cli.rabbitmq.importer import Importer
from plait.config import exit_codes
from plait.config.paths import expand_home
from plait.rabbitmq_definitions import parse_definitions
from plait.wire.plural import plural

app = App(name="import", help="Import another broker's definitions.")


@app.command
def rabbitmq(
    file: Annotated[str, Parameter(allow_leading_hyphen=True)], /, *, options: Options = DEFAULT_OPTIONS
) -> int:
    """Create the vhosts, policies, exchanges, queues, bindings, users and permissions of a RabbitMQ export.

    Lists what it could not map, and exits with 1 if one of these objects could not be created. It changes and
    deletes nothing, so it can be repeated. The export of a single vhost goes to --namespace.

    Parameters
    ----------
    file
        Output of `rabbitmqctl export_definitions`, or - for standard input.
    """
    try:
        definitions = parse_definitions(
            sys.stdin.buffer.read() if file == "-" else Path(expand_home(file)).read_bytes()
        )
    except (OSError, ValueError) as error:
        return usage_error(f"cannot import {file}: {error}")

    server = choose_server(options)
    importer = Importer(
        definitions, server.namespace or "/", lambda name: open_client(replace(server, namespace=name))
    )

    async def work(client: Client) -> None:
        await importer.run(client)
        if options.json:
            print_json({"created": importer.created, "existing": importer.existing, "unmapped": importer.unmapped})
            return
        print(f"created {_listing(importer.created) or 'nothing'}")
        if existing := _listing(importer.existing):
            print(f"already there: {existing}")
        for failed, title in ((False, "Not mapped:"), (True, "Not created:")):
            if rows := [asdict(each) for each in importer.unmapped if each.failed == failed]:
                print()
                print_table(rows, ("kind", "vhost", "name", "reason"), title)

    code = with_client(options, work)
    return code or (exit_codes.FAILED if any(each.failed for each in importer.unmapped) else exit_codes.DONE)


def _listing(counts: dict[str, int]) -> str:
    return ", ".join(plural(n, kind, "policies" if kind == "policy" else "") for kind, n in counts.items() if n)
