"""Requests for logging in and managing users."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from plait.wire.fields import NAME, Layout, boolean, text
from plait.wire.requests import Request, request

SET_ADMINISTRATOR = 89
AUTHENTICATE = 90
CREATE_USER = 91
LIST_USERS = 92
SET_PASSWORD = 93
DELETE_USER = 94
CREATE_ACCESS_KEY = 108
LIST_ACCESS_KEYS = 109
DELETE_ACCESS_KEY = 110

OPTION_SCRAM = "scram"
"""HELLO option: SCRAM's client-first-message, or "" from a client without credentials."""


@dataclass(slots=True)
class Authenticate(Request):
    """Answer the challenge that the broker sent in response to HELLO."""

    KIND = AUTHENTICATE
    client_final: str = field(repr=False)


@dataclass(slots=True)
class CreateUser(Request):
    """Create a user. A retry with the same hash succeeds."""

    KIND = CREATE_USER
    name: str
    password_hash: str = field(repr=False)
    administrator: bool


@dataclass(slots=True)
class ListUsers(Request):
    KIND = LIST_USERS


@dataclass(slots=True)
class SetPassword(Request):
    KIND = SET_PASSWORD
    name: str
    password_hash: str = field(repr=False)


@dataclass(slots=True)
class SetAdministrator(Request):
    KIND = SET_ADMINISTRATOR
    name: str
    administrator: bool


@dataclass(slots=True)
class DeleteUser(Request):
    KIND = DELETE_USER
    name: str


@dataclass(slots=True)
class CreateAccessKey(Request):
    """Store an access key that the client generated. A retry with the same secret succeeds."""

    KIND = CREATE_ACCESS_KEY
    user: str
    key_id: str
    secret: str = field(repr=False)


@dataclass(slots=True)
class ListAccessKeys(Request):
    KIND = LIST_ACCESS_KEYS
    user: str


@dataclass(slots=True)
class DeleteAccessKey(Request):
    KIND = DELETE_ACCESS_KEY
    user: str
    key_id: str


LAYOUTS: tuple[Layout[Any], ...] = (
    request("AUTHENTICATE", Authenticate, text(2_000)),
    request("CREATE_USER", CreateUser, NAME, text(), boolean),
    request("LIST_USERS", ListUsers),
    request("SET_PASSWORD", SetPassword, NAME, text()),
    request("SET_ADMINISTRATOR", SetAdministrator, NAME, boolean),
    request("DELETE_USER", DeleteUser, NAME),
    request("CREATE_ACCESS_KEY", CreateAccessKey, NAME, text(), text()),
    request("LIST_ACCESS_KEYS", ListAccessKeys, NAME),
    request("DELETE_ACCESS_KEY", DeleteAccessKey, NAME, text()),
)
