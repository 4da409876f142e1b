"""`plait user key`: manage the access keys of AWS clients."""

from __future__ import annotations

from datetime import UTC, datetime

from cyclopts import App

from plait import Client
from plait.cli.common.options import Options
from plait.cli.common.output import print_json, print_line, print_table
from plait.cli.common.session import with_client

app = App(name="key", help="Manage access keys for SQS and SNS clients.")


@app.command
def create(user: str | None = None, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Create an access key and print it as environment variables. The secret is shown only once.

    Parameters
    ----------
    user
        User whose permissions the key has. By default, the user that this command logs in as.
    """

    async def work(client: Client) -> None:
        key = await client.create_access_key(user=user)
        if options.json:
            print_json(key)
        else:
            print(f"AWS_ACCESS_KEY_ID={key.key_id}\nAWS_SECRET_ACCESS_KEY={key.secret}")

    return with_client(options, work)


@app.command(name="list")
def list_(user: str | None = None, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """List a user's access keys, without their secrets.

    Parameters
    ----------
    user
        User name. By default, the user that this command logs in as.
    """

    async def work(client: Client) -> None:
        keys = list(await client.access_keys(user=user))
        if options.json:
            print_json(keys)
        elif keys:
            rows = [{**key, "created": _format_time(key["created_ms"])} for key in keys]
            print_table(rows, ["key_id", "user", "created"])
        else:
            print("no access keys")

    return with_client(options, work)


@app.command
def delete(key_id: str, user: str | None = None, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Revoke an access key.

    Parameters
    ----------
    key_id
        Access key id.
    user
        User that the key belongs to. By default, the user that this command logs in as.
    """

    async def work(client: Client) -> None:
        await client.delete_access_key(key_id, user=user)
        if options.json:
            print_json({"deleted": key_id})
        else:
            print_line(f"deleted access key {key_id}")

    return with_client(options, work)


def _format_time(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms // 1000, UTC).isoformat()
