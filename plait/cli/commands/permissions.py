"""`plait user grant`, `revoke` and `set-namespace`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any

from cyclopts import Parameter

from plait import Client
from plait.cli.common.dry_run import try_request
from plait.cli.common.options import DEFAULT_OPTIONS, Options
from plait.cli.common.output import print_json, print_table
from plait.cli.common.session import connected, usage_error, with_client
from plait.common.exit_codes import print_error
from plait.wire.native.declaration import Request
from plait.wire.native.requests.permissions import ChangeRights, RevokePermissions

RIGHTS = ("read", "write", "configure")
RARE_COLUMNS = ("view", "group", "create", "acls", "default_namespace")
"""Shown only if in use."""
Patterns = Annotated[tuple[str, ...], Parameter(metavar="PATTERN", negative="", show_default=False)]


def grant(
    name: str,
    /,
    *,
    read: Patterns = (),
    write: Patterns = (),
    configure: Patterns = (),
    view: Patterns = (),
    group: Patterns = (),
    create: Patterns = (),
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
    view
        Allow only listing and describing, including lag.
    group
        Allow joining these groups and subscriptions, and refuse all users without such a pattern.
    create
        Allow only creating.
    """
    if not (read or write or configure or view or group or create):
        return usage_error("give --read, --write or --configure with a pattern, such as --read '*'")

    async def work(client: Client) -> None:
        effects = await _effects_of_groups(client, name, group, remove=False)
        namespace = client._connection.namespace
        is_new = bool(namespace) and all(each["name"] != namespace for each in await client.namespaces())
        permissions = await client.grant(
            name, read=read, write=write, configure=configure, view=view, group=group, create=create
        )
        if is_new:
            print_error(f"note: there was no namespace {namespace}, so this has created it")
        _report(options, name, permissions, effects)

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
    view: Patterns = (),
    group: Patterns = (),
    create: Patterns = (),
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
    view
        View pattern to remove.
    group
        Group pattern to remove.
    create
        Create pattern to remove.
    """
    if read or write or configure or view or group or create:
        effects = await _effects_of_groups(client, name, group, remove=True)
        permissions = await client.revoke(
            name, read=read, write=write, configure=configure, view=view, group=group, create=create
        )
    else:
        # Without patterns, all permissions go. First send this as a dry run, to learn how others are affected.
        request = RevokePermissions(
            user=name,
            namespace=client._connection.namespace,
            read=[],
            write=[],
            configure=[],
            everything=True,
        )
        effects = await _effects_on_others(client, request)
        permissions = await client.revoke(name)
    _report(options, name, permissions, effects)


@connected
async def set_namespace(client: Client, name: str, default: str, /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """Set the namespace of a user's Kafka, SQS and Redis clients, and close its connections.

    Parameters
    ----------
    name
        User name.
    default
        The namespace, or '' for the default namespace.
    """
    await client.set_default_namespace(name, default)
    if options.json:
        print_json({"name": name, "default_namespace": default})
    else:
        print(f"Kafka, SQS and Redis clients of {name!r} now use the namespace {default or '(default)'}")


def print_users(users: Sequence[Mapping[str, Any]]) -> None:
    """Print one row for each user and namespace."""
    rows = []
    for user in users:
        tags = ", ".join(user.get("tags", ())) or None
        user_cells = {**user, "login": user.get("login"), "tags": tags}  # `user` may lack either field
        if not user["permissions"]:
            rows.append(user_cells)
        for row in _rows(user["permissions"]):
            rows.append(user_cells | row)
    print_table(rows, ("name", "administrator", "namespace", *_columns(rows), "login", "tags"))
    if any(user.get("login") == "imported" for user in users):
        print(
            "A user with an imported login cannot use SCRAM, which the SDK and this command need, until it\n"
            "logs in once with AMQP, HTTP, Redis or Kafka's PLAIN, or gets a password from `plait user passwd`."
        )


async def _effects_of_groups(client: Client, user: str, patterns: Sequence[str], remove: bool) -> list[str]:
    """Return warnings for a change of the patterns of consumer groups and subscriptions.

    Once any user has a --group pattern that matches a group, all users without such a pattern are refused there.
    So granting or revoking one can affect other users.
    """
    if not patterns:
        return []
    request = ChangeRights(
        user=user,
        namespace=client._connection.namespace,
        read=[],
        write=[],
        configure=[],
        view=[],
        group=list(patterns),
        create=[],
        remove=remove,
    )
    return await _effects_on_others(client, request)


async def _effects_on_others(client: Client, request: Request) -> list[str]:
    """Send a request as a dry run, and return the broker's warnings about its effect on other users."""
    return list((await try_request(client, request))["effects"])


def _report(options: Options, user: str, permissions: Sequence[Mapping[str, Any]], effects: list[str]) -> None:
    for effect in effects:
        print_error(f"warning: {effect}")
    if options.json:
        print_json({"name": user, "permissions": permissions})
    else:
        rows = _rows(permissions)
        print_table(rows, ("namespace", *_columns(rows)), f"permissions of {user}")


def _columns(rows: Sequence[Mapping[str, Any]]) -> list[str]:
    in_use = [column for column in RARE_COLUMNS if any(row.get(column) for row in rows)]
    return [*RIGHTS, *in_use]


def _rows(permissions: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return one row for each namespace, with the patterns of each right."""
    rows = []
    for permission in permissions:
        row = {"namespace": permission["namespace"] or "(default)"}
        for right, patterns in permission.items():
            if right != "namespace":
                row[right] = ", ".join(patterns) or None
        rows.append(row)
    return rows
