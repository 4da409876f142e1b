"""Requests for logging in and managing users."""

from collections.abc import Sequence
from typing import Annotated, Any

from plait.wire.native.declaration import Request, request
from plait.wire.native.fields import integer, text, texts
from plait.wire.passwords import TOKEN_CHARACTERS_MAX

OPTION_SCRAM = "scram"
"""HELLO option: SCRAM's client-first-message, or "" from a client without credentials."""
OPTION_TOKEN = "token"
"""HELLO option: a JSON Web Token."""
KEEP_OLD_MS_MAX = 366 * 86_400_000


@request(90, "AUTHENTICATE", secret="client_final")
class Authenticate(Request):
    """Answer the challenge that the broker sent in response to HELLO."""

    client_final: Annotated[str, text(2_000)]


@request(91, "CREATE_USER", secret="password_hash")
class CreateUser(Request):
    """Create a user. A retry with the same hash succeeds."""

    name: str
    password_hash: str
    administrator: bool


@request(111, "PUT_USER", secret="password_hash")
class PutUser(Request):
    """Create or update a user. The hash may be from RabbitMQ, or empty for no password."""

    name: str
    password_hash: str
    keep_password: bool
    tags: Annotated[Sequence[str], texts(100)]


@request(92, "LIST_USERS", read_only=True)
class ListUsers(Request):
    """List the users, without their password hashes."""


@request(93, "SET_PASSWORD", secret="password_hash")
class SetPassword(Request):
    name: str
    password_hash: str


@request(89, "SET_ADMINISTRATOR")
class SetAdministrator(Request):
    name: str
    administrator: bool


@request(94, "DELETE_USER")
class DeleteUser(Request):
    name: str


@request(108, "CREATE_ACCESS_KEY", secret="secret")
class CreateAccessKey(Request):
    """Store an access key that the client generated. A retry with the same secret succeeds."""

    user: str
    key_id: str
    secret: str


@request(109, "LIST_ACCESS_KEYS", read_only=True)
class ListAccessKeys(Request):
    user: str


@request(110, "DELETE_ACCESS_KEY")
class DeleteAccessKey(Request):
    user: str
    key_id: str


@request(223, "PASSWORD_SALT", read_only=True)
class PasswordSalt(Request):
    """Get the `salt` and `iterations` for ROTATE_PASSWORD, and under `sha512` those for SCRAM-SHA-512."""

    name: str


@request(224, "ROTATE_PASSWORD", secret="password_hash")
class RotatePassword(Request):
    name: str
    password_hash: str
    keep_old_ms: Annotated[int, integer(0, KEEP_OLD_MS_MAX)]


@request(225, "DISCONNECT_USER")
class DisconnectUser(Request):
    name: str


@request(226, "RENEW_TOKEN", secret="token")
class RenewToken(Request):
    """Replace the connection's token, and get the new `token_lifetime_ms`. If refused, the old one stays valid."""

    token: Annotated[str, text(TOKEN_CHARACTERS_MAX)]


@request(227, "PUT_ISSUER", has_payload=True)
class PutIssuer(Request):
    """Add or replace a token issuer. The payload is its JSON Web Key Set, or empty for the cluster to fetch it."""

    fields: dict[str, Any]


@request(228, "LIST_ISSUERS", read_only=True)
class ListIssuers(Request):
    """List the issuers, with the ids of their keys."""


@request(229, "DELETE_ISSUER")
class DeleteIssuer(Request):
    name: str
