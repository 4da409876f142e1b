"""`plait user`: manage users and their passwords."""

from __future__ import annotations

import getpass
import sys
from collections.abc import Awaitable, Callable
from typing import Annotated

from cyclopts import App, Parameter

from plait import BadRequest, Client
from plait.cli.commands import access_keys
from plait.cli.commands.permissions import grant, print_users, revoke
from plait.cli.common.options import Flag, Options
from plait.cli.common.output import print_json
from plait.cli.common.session import usage_error, with_client
from plait.config.escaping import escape
from plait.password_file import read_password, read_password_file

app = App(name="user", help="Manage users and their permissions.")
app.command(grant)
app.command(revoke)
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
    administrator: Flag = False,
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Create a user, who has no permissions until you grant some.

    Parameters
    ----------
    name
        User name.
    administrator
        Allow everything, including managing users and the cluster.
    """

    async def work(client: Client, password: str) -> None:
        await client.create_user(name, password, administrator=administrator)
        _report(options, {"created": name}, f"created user {name}")

    return _with_new_password(options, password_file, work)


@app.command(name="list")
def list_(*, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """List the users and their permissions."""

    async def work(client: Client) -> None:
        found = list(await client.users())
        if options.json:
            print_json(found)
        elif found:
            print_users(found)
        else:
            print("no users")

    return with_client(options, work)


@app.command
def passwd(
    name: str | None = None,
    /,
    *,
    password_file: PasswordFile = None,
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Change a password, and close the user's connections.

    Parameters
    ----------
    name
        User name. By default, the user that this command logs in as.
    """

    async def work(client: Client, password: str) -> None:
        await client.change_password(password, user=name)
        user = client.user if name is None else name
        _report(options, {"changed": user}, f"changed the password of user {user}")

    return _with_new_password(options, password_file, work)


@app.command
def promote(name: str, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Make a user an administrator, who may do everything.

    Parameters
    ----------
    name
        User name.
    """

    async def work(client: Client) -> None:
        await client.set_administrator(name, True)
        _report(options, {"promoted": name}, f"user {name} is an administrator")

    return with_client(options, work)


@app.command
def demote(name: str, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Limit an administrator to the permissions that it was granted.

    Parameters
    ----------
    name
        User name.
    """

    async def work(client: Client) -> None:
        await client.set_administrator(name, False)
        _report(options, {"demoted": name}, f"user {name} is not an administrator")

    return with_client(options, work)


@app.command
def delete(name: str, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Delete a user with its permissions and access keys, and close its connections.

    Parameters
    ----------
    name
        User name.
    """

    async def work(client: Client) -> None:
        await client.delete_user(name)
        _report(options, {"deleted": name}, f"deleted user {name}")

    return with_client(options, work)


def _with_new_password(options: Options, path: str | None, work: Callable[[Client, str], Awaitable[None]]) -> int:
    try:
        password = _new_password(path)
    except BadRequest as error:
        return usage_error(error.message)
    return with_client(options, lambda client: work(client, password))


def _new_password(path: str | None) -> str:
    if path is not None and path != "-":
        return read_password_file(path)
    if not sys.stdin.isatty():
        return read_password(sys.stdin.buffer, "stdin")
    try:
        password = getpass.getpass("New password: ")
        if getpass.getpass("Repeat it: ") == password:
            return password
    except (EOFError, UnicodeError):
        raise BadRequest("no valid password was entered; nothing was done") from None
    raise BadRequest("the two passwords differ; nothing was done")


def _report(options: Options, result: dict[str, str], text: str) -> None:
    if options.json:
        print_json(result)
    else:
        print(escape(text))
