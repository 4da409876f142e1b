"""`plait issuer`: trust the tokens of identity providers."""

from __future__ import annotations

import json
from typing import Annotated

from cyclopts import App, Parameter

from plait import Client
from plait.cli.common.options import DEFAULT_OPTIONS, Flag, Options
from plait.cli.common.output import emit, print_json, print_table
from plait.cli.common.session import connected, usage_error, with_client
from plait.config.paths import expand_home

KEYS_BYTES_MAX = 1 << 20

app = App(name="issuer", help="Trust the tokens of identity providers.")


@app.command
def add(
    name: str,
    /,
    *,
    url: Annotated[str, Parameter(metavar="URL")],
    audience: Annotated[str, Parameter(metavar="AUDIENCE")],
    keys: Annotated[str | None, Parameter(metavar="FILE")] = None,
    user_claim: Annotated[str, Parameter(metavar="CLAIM")] = "sub",
    map_: Annotated[list[str] | None, Parameter(name="--map", metavar="VALUE=USER", negative=())] = None,
    keep_expired: Flag = False,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Trust an OpenID Connect provider, or replace the issuer of this name. A token selects an existing user.

    Parameters
    ----------
    name
        Name of the issuer.
    url
        The iss of its tokens, under which the cluster also finds its keys.
    audience
        A value that a token's aud must have.
    keys
        A JSON Web Key Set. With it, nothing is fetched.
    user_claim
        The claim that names the user.
    map_
        Let only tokens whose claim has VALUE log in, as USER. Can be repeated; the first match counts.
    keep_expired
        Keep a connection open after its token has expired, for clients that cannot renew.
    """
    users = dict(each.rpartition("=")[::2] for each in map_ or ())
    if not all((*users, *users.values())):
        return usage_error("--map takes VALUE=USER, such as billing-service=billing")
    key_set = None
    try:
        if keys is not None:
            with open(expand_home(keys), "rb") as file:
                key_set = json.dumps(json.loads(file.read(KEYS_BYTES_MAX)))  # also reads UTF-16
    except OSError as error:
        return usage_error(f"cannot read the keys from {keys}: {error.strerror}")
    except (ValueError, RecursionError):
        return usage_error(
            f'{keys} is not a JSON Web Key Set of up to 1 MiB, which has the form {{"keys": [...]}}'
        )

    async def work(client: Client) -> None:
        await client.add_issuer(
            name,
            url=url,
            audience=audience,
            keys=key_set,
            user_claim=user_claim,
            users=users,
            close_on_expiry=not keep_expired,
        )
        emit(options, {"added": name}, f"issuer {name} is trusted")

    return with_client(options, work)


@app.command(name="list")
@connected
async def list_(client: Client, *, options: Options = DEFAULT_OPTIONS) -> None:
    """List the issuers."""
    found = list(await client.issuers())
    if options.json:
        print_json(found)
    elif found:
        print_table(found, ["name", "url", "audience", "user_claim", "users", "fetches_keys", "keys"])
    else:
        print("no issuers")


@app.command(alias="delete")
@connected
async def remove(client: Client, name: str, /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """Stop trusting an issuer, and close the connections that use its tokens.

    Parameters
    ----------
    name
        Name of the issuer.
    """
    await client.remove_issuer(name)
    emit(options, {"removed": name}, f"removed issuer {name}")
