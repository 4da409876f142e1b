"""Replicated authentication state: whether logins are required, and the rules for changing user accounts."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from msgspec.structs import asdict

from cluster.auth.passwords import SHA_512, derived_salt, is_imported, is_scram, parse_hash
from cluster.auth.patterns import split_rules
from cluster.auth.principal import Principal
from cluster.auth.users import EVERYONE, NO_PERMISSIONS, TAGS_MAX, Permissions, User, Users
from cluster.model.account_commands import (
    AccountCommand,
    ChangeAcls,
    ChangeAdministrator,
    ChangePassword,
    ChangePermissions,
    ChangeRights,
    CreateAccessKey,
    CreateAccount,
    DeleteAccessKey,
    DeleteAccount,
    EnableAuthentication,
    PutAccount,
    SetCredential,
    SetDefaultNamespace,
    UpgradePassword,
)
from cluster.model.definition_commands import ClearPermissions, DeleteUser, PutUser
from plait.wire.errors import AlreadyExists, BadRequest, InUse, NotFound, PlaitError
from plait.wire.passwords import MECHANISM

ADMIN = "admin"
"""The user that --admin-password-file creates."""
ADMINISTRATOR = "administrator"
"""The tag of users who may do everything."""
MONITORING = "monitoring"
"""The tag of users who see names and figures in RabbitMQ's management API without a right on each name."""
IMPERSONATOR = "impersonator"
"""The tag of users who may publish AMQP messages with any `user_id`."""


class Accounts:
    """Only the catalogue modifies this."""

    def __init__(self, users: Users, find_host: Callable[[str], object]) -> None:
        """`find_host` raises NotFound for an unknown virtual host."""
        self._users = users
        self.keys = users.keys
        self._find_host = find_host
        self.decoy_key = b""
        """The secret from which the salts of unknown users are derived. Empty while authentication is off."""

    @property
    def enabled(self) -> bool:
        return bool(self.decoy_key)

    def exists(self, name: str) -> bool:
        return self._users.get(name) is not None

    def password_hash(self, name: str, mechanism: str = MECHANISM) -> str:
        """Return "" if the user does not exist or has no password."""
        user = self._users.get(name)
        return "" if user is None else user.password_sha512 if mechanism == SHA_512 else user.password

    def principal(self, name: str) -> Principal:
        user = self._users.get(name)
        return Principal(name, user.namespace if user is not None else "")

    def upgrade_salt(self, imported_hash: str) -> bytes:
        """Return the salt of the verifier that replaces a hash from RabbitMQ, so that all nodes make the same."""
        return derived_salt(self.decoy_key, imported_hash)

    def has_hash(self, name: str, given: str) -> bool:
        """Return whether a user has this hash, or the verifier that has replaced it."""
        stored = self.password_hash(name)
        is_upgradable = is_imported(given) and is_scram(stored)
        return stored == given or (is_upgradable and parse_hash(stored).salt == self.upgrade_salt(given))

    def apply(self, command: AccountCommand) -> bool:
        """Apply a command and return whether the state changed. A PlaitError leaves the state unchanged."""
        match command:
            case EnableAuthentication():
                return self._enable(command)
            case CreateAccount():
                return self._create(command)
            case ChangePassword(name, password_hash):
                return self._put(name, password_hash, list(self._find(name).tags))
            case PutAccount():
                return self._put_account(command)
            case UpgradePassword(name, imported_hash, password_hash):
                is_unchanged = is_imported(imported_hash) and self.password_hash(name) == imported_hash
                return is_unchanged and self._put(name, password_hash, list(self._find(name).tags))
            case DeleteAccount(name):
                self._check_not_last_administrator(name, "deleted")
                return self._users.delete(DeleteUser(name, 0))
            case ChangeAdministrator(name, administrator):
                return self._change_administrator(self._find(name), administrator)
            case ChangePermissions(host, user, remove, configure, write, read):
                patterns = {"configure": configure, "write": write, "read": read}
                return self._change_rights(ChangeRights(host, user, remove, patterns, 0))
            case ChangeRights():
                return self._change_rights(command)
            case ChangeAcls():
                return self._change_acls(command)
            case SetDefaultNamespace(name, namespace):
                return self._users.store(replace(self._find(name), namespace=namespace))
            case SetCredential():
                return self._set_credential(command)
            case CreateAccessKey(user):
                self._find(user)
                return self.keys.create(command)
            case DeleteAccessKey(user, key_id):
                return self.keys.delete(self._find(user).name, key_id)

    def _enable(self, command: EnableAuthentication) -> bool:
        if self.enabled and not command.reset:
            return False
        admin = self._users.get(ADMIN)
        others = [tag for tag in admin.tags if tag != ADMINISTRATOR] if admin else []
        self._put(ADMIN, command.password_hash, [ADMINISTRATOR, *others][:TAGS_MAX])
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

    def _put_account(self, command: PutAccount) -> bool:
        if ADMINISTRATOR not in command.tags:
            self._check_not_last_administrator(command.name, "demoted")
        given, stored = command.password_hash, self.password_hash(command.name)
        # Importing a hash again must not undo its upgrade, which would lock out SCRAM clients.
        is_kept = command.keep_password or self.has_hash(command.name, given)
        return self._put(command.name, stored if is_kept else given, command.tags)

    def _change_administrator(self, user: User, administrator: bool) -> bool:
        if administrator:
            return ADMINISTRATOR not in user.tags and self._put(
                user.name, user.password, [*user.tags, ADMINISTRATOR]
            )
        self._check_not_last_administrator(user.name, "demoted")
        return self._put(user.name, user.password, [tag for tag in user.tags if tag != ADMINISTRATOR])

    def _check_not_last_administrator(self, name: str, action: str) -> None:
        if self.enabled and [user.name for user in self._users.all() if ADMINISTRATOR in user.tags] == [name]:
            raise InUse(
                f"user {name!r} is the last administrator and was not {action}; promote another user first"
            )

    def _change_acls(self, command: ChangeAcls) -> bool:
        user = command.user
        is_new = user != EVERYONE and not self.exists(user) and self._put(user, "", [])
        try:
            change = ChangeRights(command.host, user, command.remove, {"acls": command.acls}, 0)
            return self._change_rights(change, needs_user=False) or is_new
        except PlaitError:
            if is_new:
                self._users.delete(DeleteUser(user, 0))
            raise

    def _change_rights(self, command: ChangeRights, needs_user: bool = True) -> bool:
        self._find_host(command.host)
        host, user = command.host, self._find(command.user).name if needs_user else command.user
        held = asdict(self._users.permissions(user, host) or NO_PERMISSIONS)
        for right in sorted(command.patterns):
            if right not in held:
                raise BadRequest(f"there is no right {right!r:.100}; nothing was changed")
            held[right] = _changed_pattern(command, right, held[right])
        if any(held.values()):
            return self._users.store_permissions(user, host, Permissions(**held))
        return self._users.clear_permissions(ClearPermissions(host, user, 0))

    def _set_credential(self, command: SetCredential) -> bool:
        name, password_hash = command.name, command.password_hash
        if password_hash:
            parse_hash(password_hash, command.mechanism)
            if not self.exists(name):
                self._put(name, "", [])
        user = self._find(name)
        if command.mechanism == SHA_512:
            return self._users.store(replace(user, password_sha512=password_hash))
        if not password_hash:
            self._check_not_last_administrator(name, "left without a password")
        return self._users.store(replace(user, password=password_hash))

    def _put(self, name: str, password_hash: str, tags: list[str]) -> bool:
        return self._users.put(PutUser(name, password_hash, False, tags, 0))

    def _find(self, name: str) -> User:
        user = self._users.get(name)
        if user is None:
            raise NotFound(f"there is no user {name!r:.300}; nothing was done")
        return user


def _changed_pattern(command: ChangeRights, right: str, pattern: str) -> str:
    held, given = split_rules(pattern), split_rules(command.patterns[right])
    if not command.remove:
        return "\n".join(dict.fromkeys(held + given))
    for rule in given:
        if rule not in held:
            raise NotFound(
                f"user {command.user!r} has no {right} pattern {rule!r:.100} in this namespace, only {held}; "
                "nothing was changed: revoke a pattern exactly as it was granted"
            )
    return "\n".join(rule for rule in held if rule not in given)
