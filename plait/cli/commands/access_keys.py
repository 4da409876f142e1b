"""`plait user key`: manage the access keys of AWS clients."""

from __future__ import annotations

from cyclopts import App

from plait import Client
from plait.cli.common.options import DEFAULT_OPTIONS, Options
from plait.cli.common.output import emit, print_json, print_table
from plait.cli.common.session import connected
from plait.common.times import format_time

app = App(name="key", help="Manage access keys for SQS and SNS clients.")


@app.command
@connected
async def create(client: Client, user: str | None = None, /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """Create an access key and print it as environment variables. The secret is shown only once.

    Parameters
    ----------
    user
        User whose permissions the key has. By default, the user that this command logs in as.
    """
    key = await client.create_access_key(user=user)
    if options.json:
        print_json(key)
    else:
        print(f"AWS_ACCESS_KEY_ID={key.key_id}\nAWS_SECRET_ACCESS_KEY={key.secret}")


@app.command(name="list")
@connected
async def list_(client: Client, user: str | None = None, /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """List a user's access keys, without their secrets.

    Parameters
    ----------
    user
        User name. By default, the user that this command logs in as.
    """
    keys = list(await client.access_keys(user=user))
    if options.json:
        print_json(keys)
    elif keys:
        rows = [{**key, "created": format_time(key["created_ms"], "seconds")} for key in keys]
        print_table(rows, ["key_id", "user", "created"])
    else:
        print("no access keys")


@app.command
@connected
async def delete(
    client: Client, key_id: str, user: str | None = None, /, *, options: Options = DEFAULT_OPTIONS
) -> None:
    """Revoke an access key.

    Parameters
    ----------
    key_id
        Access key id.
    user
        User that the key belongs to. By default, the user that this command logs in as.
    """
    await client.delete_access_key(key_id, user=user)
    emit(options, {"deleted": key_id}, f"deleted access key {key_id}")
