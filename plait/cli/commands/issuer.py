"""`plait issuer`: trust the tokens of identity providers."""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from typing import Annotated, Any, Literal

from cyclopts import App, Parameter

from plait import BadRequest, Client, PlaitError
from plait.cli.common.options import DEFAULT_OPTIONS, Flag, Options
from plait.cli.common.output import emit, print_json, print_table
from plait.cli.common.session import connected, usage_error, with_client
from plait.common.exit_codes import print_error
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
    audience_claim: Literal["aud", "client_id"] = "aud",
    expand_claim: bool | None = None,
    kubernetes: Flag = False,
    claim_is_user: Flag = False,
    force: Flag = False,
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
    audience_claim
        The claim that has the audience. Amazon Cognito's access tokens need client_id.
    expand_claim
        Follow the claim's dots into nested claims, and split a scope at spaces. On for a new claim.
    kubernetes
        Fetch the keys from the API server of the nodes' Kubernetes cluster.
    claim_is_user
        Confirm the removal of all mappings, after which the claim can name any user.
    force
        Confirm a change of mappings after which a token with several values can get another user.
    """
    try:
        settings = {
            "users": _parse_mappings(map_ or []),
            "keys": None if keys is None else _read_key_set(keys),
            "url": url,
            "audience": audience,
            "audience_claim": audience_claim,
            "user_claim": user_claim,
            "expand_claim": expand_claim,
            "close_on_expiry": not keep_expired,
            "kubernetes": kubernetes,
            "claim_is_user": claim_is_user,
            "force": force,
        }
    except BadRequest as error:
        return usage_error(error.message)
    return with_client(options, lambda client: _add(client, name, settings, options))


async def _add(client: Client, name: str, settings: dict[str, Any], options: Options) -> None:
    await client.add_issuer(name, **settings)
    emit(options, {"added": name}, f"issuer {name} is trusted")
    with suppress(PlaitError):  # the change may have ended this client's own login
        _print_warnings(await client.issuers())


def _print_warnings(issuers: Iterable[dict[str, Any]]) -> None:
    for issuer in issuers:
        for warning in issuer.get("warnings", ()):
            print_error(f"warning: {warning}")


def _parse_mappings(rules: list[str]) -> dict[str, str]:
    users: dict[str, str] = {}
    for rule in rules:
        value, _, user = rule.rpartition("=")
        if not value or not user:
            raise BadRequest("--map takes VALUE=USER, such as billing-service=billing")
        if users.setdefault(value, user) != user:
            raise BadRequest(f"--map gives {value!r} two users, but a token logs in as one; remove a mapping")
    return users


def _read_key_set(path: str) -> str:
    try:
        with open(expand_home(path), "rb") as file:
            # Parsing and encoding it again checks the syntax, and also converts a file in UTF-16.
            return json.dumps(json.loads(file.read(KEYS_BYTES_MAX)))
    except OSError as error:
        raise BadRequest(f"cannot read the keys from {path}: {error.strerror}") from None
    except (ValueError, RecursionError):
        raise BadRequest(
            f'{path} is not a JSON Web Key Set of up to 1 MiB, which has the form {{"keys": [...]}}'
        ) from None


@app.command(name="list")
@connected
async def list_(client: Client, *, options: Options = DEFAULT_OPTIONS) -> None:
    """List the issuers."""
    issuers = list(await client.issuers())
    if options.json:
        print_json(issuers)
    elif issuers:
        print_table(issuers, ["name", "url", "audience", "user_claim", "users", "fetches_keys", "keys"])
        _print_warnings(issuers)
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
    issuers = {issuer["name"]: issuer for issuer in await client.issuers()}
    await client.remove_issuer(name)
    emit(options, {"removed": name}, f"removed issuer {name}")
    # Successors are other issuers that may accept the removed issuer's tokens.
    for successor in issuers.get(name, {}).get("successors", ()):
        print_error(f"warning: a token that also has the audience of issuer {successor!r} now logs in through it")
