"""Replicated authentication state: whether logins are required, and the rules for changing user accounts."""

from __future__ import annotations

from cluster.auth.users import User, Users
from cluster.model.account_commands import (
    AccountCommand,
    ChangePassword,
    CreateAccount,
    DeleteAccount,
    EnableAuthentication,
)
from cluster.model.definition_commands import DeleteUser, PutUser
from plait.wire.errors import AlreadyExists, InUse, NotFound

ADMIN = "admin"
"""The user that --admin-password-file creates."""
ADMINISTRATOR = "administrator"
"""The tag of users who may do everything."""


class Accounts:
    """Only the catalogue modifies this."""

    def __init__(self, users: Users) -> None:
        self._users = users
        self.decoy_key = b""
        """The secret from which the salts of unknown users are derived. Empty while authentication is off."""

    @property
    def enabled(self) -> bool:
        return bool(self.decoy_key)

    def password_hash(self, name: str) -> str:
        """Return "" if the user does not exist or has no password."""
        user = self._users.get(name)
        return user.password if user is not None else ""

    def apply(self, command: AccountCommand) -> bool:
        """Apply a command and return whether the state changed. A PlaitError leaves the state unchanged."""
        match command:
            case EnableAuthentication():
                return self._enable(command)
            case CreateAccount():
                return self._create(command)
            case ChangePassword(name, password_hash):
                return self._put(name, password_hash, list(self._find(name).tags))
            case DeleteAccount(name):
                return self._delete(name)

    def _enable(self, command: EnableAuthentication) -> bool:
        if self.enabled and not command.reset:
            return False
        self._put(ADMIN, command.password_hash, [ADMINISTRATOR])
        self.decoy_key = self.decoy_key or command.decoy_key
        return True

    def _create(self, command: CreateAccount) -> bool:
        existing = self._users.get(command.name)
        if existing is None:
            return self._put(command.name, command.password_hash, [ADMINISTRATOR] if command.administrator else [])
        if existing.password == command.password_hash:  # the same random salt: this is a retry
            return False
        raise AlreadyExists(
            f"user {command.name!r} already exists; to change its password, use `plait user passwd`"
        )

    def _delete(self, name: str) -> bool:
        self._find(name)
        if self.enabled and [user.name for user in self._users.all() if ADMINISTRATOR in user.tags] == [name]:
            raise InUse(f"user {name!r} is the last administrator and was not deleted; create another one first")
        return self._users.delete(DeleteUser(name, 0))

    def _put(self, name: str, password_hash: str, tags: list[str]) -> bool:
        return self._users.put(PutUser(name, password_hash, False, tags, 0))

    def _find(self, name: str) -> User:
        user = self._users.get(name)
        if user is None:
            raise NotFound(f"there is no user {name!r:.300}; nothing was done")
        return user
