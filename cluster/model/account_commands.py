"""Catalogue commands that turn authentication on and manage user accounts. They require feature level 6."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True)
class EnableAuthentication:
    """Create the user `admin` and require logins. If they are required already, do nothing unless `reset`."""

    password_hash: str = field(repr=False)
    decoy_key: bytes = field(repr=False)
    reset: bool
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class CreateAccount:
    name: str
    password_hash: str = field(repr=False)
    administrator: bool
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class ChangePassword:
    name: str
    password_hash: str = field(repr=False)
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class DeleteAccount:
    """Delete a user, unless it is the last administrator."""

    name: str
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class ChangeAdministrator:
    """Promote a user, or demote one that is not the last administrator."""

    name: str
    administrator: bool
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class ChangePermissions:
    """Add or remove rules (see cluster/auth/patterns.py). It is a delta, so concurrent changes all take effect."""

    host: str
    user: str
    remove: bool
    configure: str
    write: str
    read: str
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class CreateAccessKey:
    user: str
    key_id: str
    secret: str = field(repr=False)
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class DeleteAccessKey:
    user: str
    key_id: str
    log_time_ms: int


AccountCommand = (
    EnableAuthentication
    | CreateAccount
    | ChangePassword
    | DeleteAccount
    | ChangeAdministrator
    | ChangePermissions
    | CreateAccessKey
    | DeleteAccessKey
)
ACCOUNT_NUMBERS: dict[type[Any], int] = {
    ChangeAdministrator: 88,
    ChangePermissions: 89,
    EnableAuthentication: 90,
    CreateAccount: 91,
    ChangePassword: 92,
    DeleteAccount: 93,
    CreateAccessKey: 210,
    DeleteAccessKey: 211,
}
