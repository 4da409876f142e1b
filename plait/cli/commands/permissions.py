"""`plait user grant` and `plait user revoke`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any

from cyclopts import Parameter

from plait import Client
from plait.cli.common.options import DEFAULT_OPTIONS, Options
from plait.cli.common.output import print_json, print_table
from plait.cli.common.session import connected, usage_error, with_client

RIGHTS = ("read", "write", "configure")
Patterns = Annotated[tuple[str, ...], Parameter(metavar="PATTERN", negative="", show_default=False)]


def grant(
    name: str,
    /,
    *,
    read: Patterns = (),
    write: Patterns = (),
    configure: Patterns = (),
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Add permissions in the namespace given by --namespace.

    A PATTERN matches whole names. It is a glob, such as 'orders.*', or re: and a regular expression. Repeat a flag
    for several patterns.

    Parameters
    ----------
    name
        User name.
    read
        Allow consuming, browsing and purging.
    write
        Allow publishing.
    configure
        Allow creating, changing and deleting.
    """
    if not (read or write or configure):
        return usage_error("give --read, --write or --configure with a pattern, such as --read '*'")

    async def work(client: Client) -> None:
        _report(options, name, await client.grant(name, read=read, write=write, configure=configure))

    return with_client(options, work)


@connected
async def revoke(
    client: Client,
    name: str,
    /,
    *,
    read: Patterns = (),
    write: Patterns = (),
    configure: Patterns = (),
    options: Options = DEFAULT_OPTIONS,
) -> None:
    """Remove permissions in the namespace given by --namespace; without patterns, all of them.

    Parameters
    ----------
    name
        User name.
    read
        Read pattern to remove, as it was granted.
    write
        Write pattern to remove.
    configure
        Configure pattern to remove.
    """
    if read or write or configure:
        _report(options, name, await client.revoke(name, read=read, write=write, configure=configure))
    else:
        _report(options, name, await client.revoke(name))


def print_users(users: Sequence[Mapping[str, Any]]) -> None:
    """Print one row for each user and namespace."""
    rows = [
        {**user, "login": user.get("login"), "tags": ", ".join(user.get("tags", ())) or None, **row}
        for user in users
        for row in _rows(user["permissions"]) or [{}]
    ]
    print_table(rows, ("name", "administrator", "namespace", *RIGHTS, "login", "tags"))
    if any(user.get("login") == "imported" for user in users):
        print(
            "A user with an imported login cannot use SCRAM, which the SDK and this command need, until it\n"
            "logs in once with AMQP, HTTP, Redis or Kafka's PLAIN, or gets a password from `plait user passwd`."
        )


def _report(options: Options, user: str, permissions: Sequence[Mapping[str, Any]]) -> None:
    if options.json:
        print_json({"name": user, "permissions": permissions})
    else:
        print_table(_rows(permissions), ("namespace", *RIGHTS), f"permissions of {user}")


def _rows(permissions: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    return [
        {"namespace": each["namespace"] or "(default)", **{key: ", ".join(each[key]) or None for key in RIGHTS}}
        for each in permissions
    ]
