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


AccountCommand = EnableAuthentication | CreateAccount | ChangePassword | DeleteAccount
ACCOUNT_NUMBERS: dict[type[Any], int] = {
    EnableAuthentication: 90,
    CreateAccount: 91,
    ChangePassword: 92,
    DeleteAccount: 93,
}
