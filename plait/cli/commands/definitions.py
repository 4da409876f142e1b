"""`plait apply` and `plait export`: definitions as code.

The broker validates the file, makes the changes and returns a report. A "place" in that report is a path of keys
in the file. Changes that the report lists as risks are refused without --force.
"""

from __future__ import annotations

import json
import sys
import zlib
from collections import Counter
from pathlib import Path
from typing import Annotated, Any

import trio
from cyclopts import Parameter
from msgspec import msgpack, to_builtins

from plait import Client, NotFound
from plait.cli.common.definitions_file import DefinitionsFile, to_yaml
from plait.cli.common.options import DEFAULT_OPTIONS, Flag, Options
from plait.cli.common.output import print_json, print_line
from plait.cli.common.server import choose_server
from plait.cli.common.session import connected, usage_error, with_client
from plait.client.network.connection import LONG_REQUEST_S
from plait.client.users import hash_for_user
from plait.common import exit_codes
from plait.common.exit_codes import print_error
from plait.common.plural import plural
from plait.config.paths import expand_home
from plait.tools.backup.archive.tasks import for_each
from plait.wire.native.declaration import Request
from plait.wire.native.requests.definitions import DOCUMENT_BYTES_MAX, ApplyDefinitions, ExportDefinitions
from plait.wire.native.responses import Ok

ERRORS_SHOWN = 20
HASHES_IN_FLIGHT = 8
"""How many passwords are hashed at once. Each takes a round trip, and tens of milliseconds in a thread."""


def apply(
    file: Annotated[str, Parameter(allow_leading_hyphen=True)],
    /,
    *,
    dry_run: Flag = False,
    prune: Flag = False,
    force: Flag = False,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Make the cluster's definitions match a file.

    Parameters
    ----------
    file
        A file in YAML, JSON or TOML, or - for standard input.
    dry_run
        Only show the difference.
    prune
        Delete what the file does not list: of its `owner`, or else in its sections. Users and namespaces stay.
    force
        Also make the changes that can lose messages, stop programs or widen access.
    """
    if choose_server(options).namespace:
        return usage_error("a file names its namespaces itself; pass --namespace '' if one is set for you")
    try:
        data = sys.stdin.buffer.read() if file == "-" else Path(expand_home(file)).read_bytes()
        parsed = DefinitionsFile(expand_home(file), data)
        encoded = msgpack.encode(parsed.content)
    except RecursionError:
        return usage_error(f"cannot read {file}: an anchor contains itself, or the nesting is too deep")
    except (OSError, OverflowError, UnicodeError) as error:
        return usage_error(f"cannot read {file}: {getattr(error, 'strerror', error)}")
    except ValueError as error:
        return usage_error(str(error))
    if len(encoded) > DOCUMENT_BYTES_MAX:
        return usage_error(f"{file} has over {DOCUMENT_BYTES_MAX >> 20} MiB of definitions; split it by namespace")
    report: dict[str, Any] = {}

    async def work(client: Client) -> None:
        await _add_password_hashes(client, parsed)
        payload = zlib.compress(msgpack.encode(parsed.content))
        try:
            report.update(await _request(client, ApplyDefinitions(dry_run, prune, force), payload))
        except trio.Cancelled:  # Ctrl-C or --timeout
            if not dry_run:
                print_error("interrupted: some changes may have been made; --dry-run shows what is left")
            raise

    if code := with_client(options, work):
        return code
    if options.json:
        print_json(report)
    elif errors := report["errors"]:
        for mistake in errors[:ERRORS_SHOWN]:
            print_error(f"{parsed.describe(mistake['place'])}: {mistake['message']}")
        print_error(f"{file} has {plural(len(errors), 'error')}; nothing was changed")
    else:
        _print_report(report, dry_run, prune)
    if report["errors"]:
        return exit_codes.USAGE
    return exit_codes.FAILED if report["refused"] else exit_codes.DONE


async def _add_password_hashes(client: Client, file: DefinitionsFile) -> None:
    async def add_hash(user: str) -> None:
        password_hash = await hash_for_user(client._connection, user, file.passwords[user])
        file.content["users"][user]["password_hash"] = password_hash

    await for_each(file.passwords, add_hash, HASHES_IN_FLIGHT)


@connected
async def export(client: Client, *, options: Options = DEFAULT_OPTIONS) -> None:
    """Print the cluster's definitions as a file for `plait apply`."""
    content, warnings = await _request(client, ExportDefinitions())
    if namespace := choose_server(options).namespace:
        if namespace not in content["namespaces"]:
            raise NotFound(f"namespace {namespace!r} is not registered; see `plait namespace list`")
        content = {"namespaces": {namespace: content["namespaces"][namespace]}}
        warnings = []
    # `to_builtins` turns bytes into text, so a difference means that the content has bytes.
    if options.json and to_builtins(content) != content:
        warnings.append("JSON turns binary arguments into text; export without --json to keep them")
    for warning in warnings:
        print_error(f"warning: {warning}")
    if options.json:
        print_json(content)
    else:
        sys.stdout.buffer.write(to_yaml(content).encode())
        sys.stdout.flush()


async def _request(client: Client, request: Request, *payload: bytes) -> Any:
    answer = await client._connection.request(lambda: request, Ok, payload=payload, response_s=LONG_REQUEST_S)
    return msgpack.decode(zlib.decompress(answer.payload))


def _print_report(report: dict[str, Any], dry_run: bool, prune: bool) -> None:
    for change in report["changes"]:
        print_line(f"{change['action']} {'/'.join(change['place'])}")
        if change["action"] != "create":
            for name, (old, new) in change["fields"].items():
                print_line(f"    {name}: {_shown(old)} -> {_shown(new)}")
    summary = _summary(report["changes"], is_done=not dry_run and not report["refused"])
    print(f"dry run: {summary}" if dry_run else summary)
    if report["unlisted"]:
        count = plural(len(report["unlisted"]), "item")
        first = "/".join(report["unlisted"][0])
        advice = "users and namespaces are never pruned" if prune else "see --prune --dry-run"
        print_line(f"kept {count} that the file does not list, such as {first}; {advice}")
    sys.stdout.flush()
    for warning in report["warnings"]:
        print_error(f"warning: {'/'.join(warning['place'])}: {warning['message']}")
    verdict = "needs --force:" if report["refused"] else "forced, although"
    for risk in report["risks"]:
        print_error(f"{verdict} {'/'.join(risk['place'])} {risk['message']}")
    if report["refused"]:
        print_error("nothing was changed; correct the file, or pass --force")


def _shown(value: object) -> str:
    return "unset" if value is None else json.dumps(value, ensure_ascii=False, default=repr)


def _summary(changes: list[dict[str, Any]], is_done: bool) -> str:
    """Return a text such as "2 created, 1 deleted", or "2 to create, 1 to delete"."""
    counts = Counter(change["action"] for change in changes)
    parts = [f"{count:,} {action}d" if is_done else f"{count:,} to {action}" for action, count in counts.items()]
    return ", ".join(parts) or "no changes"
