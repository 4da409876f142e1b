"""Requests for logging in and managing users."""

from collections.abc import Sequence
from dataclasses import field
from typing import Annotated

from plait.wire.native.declaration import Request, request
from plait.wire.native.fields import text, texts

OPTION_SCRAM = "scram"
"""HELLO option: SCRAM's client-first-message, or "" from a client without credentials."""


@request(90, "AUTHENTICATE")
class Authenticate(Request):
    """Answer the challenge that the broker sent in response to HELLO."""

    client_final: Annotated[str, text(2_000)] = field(repr=False)


@request(91, "CREATE_USER")
class CreateUser(Request):
    """Create a user. A retry with the same hash succeeds."""

    name: str
    password_hash: str = field(repr=False)
    administrator: bool


@request(111, "PUT_USER")
class PutUser(Request):
    """Create or update a user. The hash may be from RabbitMQ, or empty for no password."""

    name: str
    password_hash: str = field(repr=False)
    keep_password: bool
    tags: Annotated[Sequence[str], texts(100)]


@request(92, "LIST_USERS", read_only=True)
class ListUsers(Request):
    """List the users, without their password hashes."""


@request(93, "SET_PASSWORD")
class SetPassword(Request):
    name: str
    password_hash: str = field(repr=False)


@request(89, "SET_ADMINISTRATOR")
class SetAdministrator(Request):
    name: str
    administrator: bool


@request(94, "DELETE_USER")
class DeleteUser(Request):
    name: str


@request(108, "CREATE_ACCESS_KEY")
class CreateAccessKey(Request):
    """Store an access key that the client generated. A retry with the same secret succeeds."""

    user: str
    key_id: str
    secret: str = field(repr=False)


@request(109, "LIST_ACCESS_KEYS", read_only=True)
class ListAccessKeys(Request):
    user: str


@request(110, "DELETE_ACCESS_KEY")
class DeleteAccessKey(Request):
    user: str
    key_id: str
