"""`plait user`: manage users and their passwords."""

from __future__ import annotations

import getpass
import sys
from collections.abc import Awaitable, Callable
from typing import Annotated

from cyclopts import App, Parameter

from plait import BadRequest, Client
from plait.cli.commands import access_keys
from plait.cli.commands.permissions import grant, print_users, revoke, set_namespace
from plait.cli.common.options import DEFAULT_OPTIONS, Duration, Flag, Options
from plait.cli.common.output import emit, print_json
from plait.cli.common.session import connected, usage_error, with_client
from plait.common.exit_codes import print_error
from plait.config.password_file import read_password, read_password_file, space_warning
from plait.config.paths import expand_home

app = App(name="user", help="Manage users and their permissions.")
app.command(grant)
app.command(revoke)
app.command(set_namespace)
app.command(access_keys.app)

PasswordFile = Annotated[
    str | None,
    Parameter(
        metavar="FILE",
        allow_leading_hyphen=True,
        help="File with the new password, or - for stdin. By default, a prompt asks for it or stdin is read.",
    ),
]


@app.command
def create(
    name: str,
    /,
    *,
    password_file: PasswordFile = None,
    no_password: Flag = False,
    administrator: Flag = False,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Create a user, who has no permissions until you grant some.

    Parameters
    ----------
    name
        User name.
    no_password
        Create a user who logs in only with tokens, certificates or access keys.
    administrator
        Allow everything, including managing users and the cluster.
    """

    async def work(client: Client, password: str | None) -> None:
        await client.create_user(name, password, administrator=administrator)
        emit(options, {"created": name}, f"created user {name}")

    if no_password and password_file is not None:
        return usage_error("pass either --no-password or --password-file")
    if no_password:
        return with_client(options, lambda client: work(client, password=None))
    return _with_new_password(options, password_file, work)


@app.command(name="list")
@connected
async def list_(client: Client, *, options: Options = DEFAULT_OPTIONS) -> None:
    """List the users and their permissions."""
    users = list(await client.users())
    if options.json:
        print_json(users)
    elif users:
        print_users(users)
    else:
        print("no users")


@app.command
def passwd(
    name: str | None = None,
    /,
    *,
    password_file: PasswordFile = None,
    keep_old: Duration = None,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Change a password, and close the user's connections.

    Parameters
    ----------
    name
        User name. By default, the user that this command logs in as.
    keep_old
        Keep the old password valid, and its connections open, for this long.
    """

    async def work(client: Client, password: str) -> None:
        keep_old_s = None if keep_old is None else keep_old / 1_000  # a `Duration` is in ms
        await client.change_password(password, user=name, keep_old_s=keep_old_s)
        user = client.user if name is None else name
        emit(options, {"changed": user}, f"changed the password of user {user}")

    return _with_new_password(options, password_file, work)


@app.command
@connected
async def disconnect(client: Client, name: str, /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """Close a user's connections on all nodes. Clients with a valid credential can connect again.

    Parameters
    ----------
    name
        User name.
    """
    await client.disconnect_user(name)
    emit(options, {"disconnected": name}, f"closed the connections of user {name}")


@app.command
@connected
async def promote(client: Client, name: str, /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """Make a user an administrator, who may do everything.

    Parameters
    ----------
    name
        User name.
    """
    await client.set_administrator(name, True)
    emit(options, {"promoted": name}, f"user {name} is an administrator")


@app.command
@connected
async def demote(client: Client, name: str, /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """Limit an administrator to the permissions that it was granted.

    Parameters
    ----------
    name
        User name.
    """
    await client.set_administrator(name, False)
    emit(options, {"demoted": name}, f"user {name} is not an administrator")


@app.command
@connected
async def delete(client: Client, name: str, /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """Delete a user with its permissions and access keys, and close its connections.

    Parameters
    ----------
    name
        User name.
    """
    await client.delete_user(name)
    emit(options, {"deleted": name}, f"deleted user {name}")


def _with_new_password(options: Options, path: str | None, work: Callable[[Client, str], Awaitable[None]]) -> int:
    try:
        password = _new_password(path)
    except BadRequest as error:
        return usage_error(error.message)
    return with_client(options, lambda client: work(client, password))


def _new_password(path: str | None) -> str:
    """Read the password from a file or, if `path` is None or "-", from piped stdin or a prompt."""
    if path is not None and path != "-":
        password = read_password_file(expand_home(path))
        if warning := space_warning(password, path):
            print_error(warning)
        return password
    if not sys.stdin.isatty():
        return read_password(sys.stdin.buffer, "stdin")
    try:
        password = getpass.getpass("New password: ")
        if getpass.getpass("Repeat it: ") == password:
            return password
    except (EOFError, UnicodeError):
        raise BadRequest("no valid password was entered; nothing was done") from None
    raise BadRequest("the two passwords differ; nothing was done")
