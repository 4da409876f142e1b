"""Replicated authentication state: whether logins are required, and the rules for changing user accounts.

These rules hold:

- Once logins are required, the last administrator cannot be deleted or demoted.
- A replaced password stops working at once, unless a rotation keeps it until a deadline. A user has at most one
  such old password.

A user can have two password hashes: `password` for SCRAM-SHA-256 (`MECHANISM`), and `password_sha512` for
SCRAM-SHA-512. Normally both are set together (`User.is_paired`). But Kafka's API sets each separately, so they may
be of different passwords.

These terms are used below:

- A *pair* is both hashes of one password, in one string. The SHA-512 hash may be missing.
- An *imported* hash is in RabbitMQ's format.
- A *salting* is a hash's salt and iteration count.
- A user's *epoch* is a number that is changed to end the user's logins.

The commands that this module builds for the user table are not logged, so their log time is 0.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, NamedTuple

from msgspec.structs import asdict

from cluster.auth.issuers import Issuers
from cluster.auth.passwords import (
    derived_salt,
    has_two_spellings,
    is_imported,
    is_same_password,
    is_scram,
    parse_hash,
    parse_pair,
)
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
    DeleteIssuer,
    EnableAuthentication,
    EndLogins,
    PutAccount,
    PutAccountKeepingLogins,
    PutIssuer,
    RotatePassword,
    SetCredential,
    SetDefaultNamespace,
    SetIssuerKeys,
    UpgradePassword,
)
from cluster.model.definition_commands import ClearPermissions, DeleteUser, PutUser
from plait.wire.errors import AlreadyExists, BadRequest, InUse, NotFound, PlaitError
from plait.wire.passwords import MECHANISM, SHA_512, Salting, split_pair

ADMIN = "admin"
"""The user that --admin-password-file creates."""
ADMINISTRATOR = "administrator"
"""The tag of users who may do everything."""
MONITORING = "monitoring"
"""The tag of users who see names and figures in RabbitMQ's management API without a right on each name."""
IMPERSONATOR = "impersonator"
"""The tag of users who may publish AMQP messages with any `user_id`."""


class OldPassword(NamedTuple):
    """A password that a rotation has replaced."""

    hashes: dict[str, str]
    """By SCRAM mechanism. A hash is empty if the user had none, or if the rotation did not change it."""
    kept_ms: int
    """For how long after the rotation it stays valid."""
    until_ms: int

    def matches(self, sha256: str, sha512: str) -> bool:
        """Return whether either hash is this password's. One is enough, since the other may not have been kept."""
        return sha256 == self.hashes[MECHANISM] or (bool(sha512) and sha512 == self.hashes[SHA_512])


class Accounts:
    """Applies account commands to the user table. Only the catalogue calls `apply`."""

    def __init__(self, users: Users, find_vhost: Callable[[str], object]) -> None:
        """`find_vhost` raises NotFound for an unknown virtual host."""
        self._users = users
        self.keys = users.keys
        self._find_vhost = find_vhost
        self.decoy_key = b""
        """The secret from which the salts of unknown users are derived. Empty while authentication is off."""
        self.issuers = Issuers()
        self.old_passwords: dict[str, OldPassword] = {}
        self.epochs: dict[str, int] = {}
        """Maps each user to its epoch: the catalogue version that created the user or last ended its logins."""
        self.next_epoch = 0
        """The catalogue version after the current command.

        Replay only: it is 0 in a log from below feature level 8, which has no epochs.
        """

    @property
    def enabled(self) -> bool:
        return bool(self.decoy_key)

    def exists(self, name: str) -> bool:
        return self._users.get(name) is not None

    def is_administrator(self, name: str) -> bool:
        user = self._users.get(name)
        return user is not None and ADMINISTRATOR in user.tags

    def password_hash(self, name: str, mechanism: str = MECHANISM) -> str:
        """Return "" if the user does not exist or has no password."""
        user = self._users.get(name)
        if user is None:
            return ""
        return user.password_sha512 if mechanism == SHA_512 else user.password

    def valid_hashes(self, name: str, now_ms: int, mechanism: str = MECHANISM) -> list[str]:
        """Return the hash of the user's password, and then that of an old one which is still valid."""
        old = self.old_passwords.get(name)
        kept = old.hashes[mechanism] if old is not None and now_ms < old.until_ms else ""
        return [password_hash for password_hash in (self.password_hash(name, mechanism), kept) if password_hash]

    def saltings(self, name: str) -> dict[str, Salting]:
        """Return how a rotation must hash the new password, by mechanism. Raises NotFound.

        The old and the new password must share a salt, because a SCRAM challenge can tell the client only one.
        """
        user = self._find(name)
        if is_scram(user.password):
            sha256 = parse_hash(user.password).salting
        else:  # an imported hash or no password: there is no SCRAM salt yet, so derive one
            sha256 = Salting(self.upgrade_salt(user.password or name))
        old = self.old_passwords.get(name)
        if user.password_sha512:
            sha512 = parse_hash(user.password_sha512, SHA_512).salting
        elif old is not None and old.hashes[SHA_512]:  # an older client has rotated only the SHA-256 hash
            sha512 = parse_hash(old.hashes[SHA_512], SHA_512).salting
        else:
            sha512 = Salting(derived_salt(self.decoy_key, f"{SHA_512} {sha256.salt.hex()}"))
        return {MECHANISM: sha256, SHA_512: sha512}

    def has_password(self, name: str, pair: str) -> bool:
        """Return whether a pair made with `saltings` is the user's password, for each of its mechanisms."""
        sha256, sha512 = split_pair(pair)
        if sha512 and not is_same_password(sha512, self.password_hash(name, SHA_512), SHA_512):
            return False
        return is_same_password(sha256, self.password_hash(name), MECHANISM)

    def principal(self, name: str) -> Principal:
        user = self._users.get(name)
        return Principal(name, user.namespace if user is not None else "")

    def upgrade_salt(self, imported_hash: str) -> bytes:
        """Return the salt of the verifier that replaces an imported hash. Every node derives the same salt."""
        return derived_salt(self.decoy_key, imported_hash)

    def has_hash(self, name: str, given: str) -> bool:
        """Return whether a user has this hash, or the verifier that has replaced it.

        That verifier is recognized by its salt, which is derived from the imported hash.
        """
        stored = self.password_hash(name)
        if not (is_imported(given) and is_scram(stored)):
            return stored == given
        if name in self.old_passwords:  # a rotation changed the password but kept the salt, so it proves nothing
            return False
        return parse_hash(stored).salt == self.upgrade_salt(given)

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
            case UpgradePassword(name, old_hash, password_hash):
                return self._upgrade_password(name, old_hash, password_hash)
            case RotatePassword():
                return self._rotate(command)
            case EndLogins(name):
                self.epochs[self._find(name).name] = self.next_epoch
                return True
            case PutIssuer() | SetIssuerKeys() | DeleteIssuer():
                return self.issuers.apply(command, self.next_epoch)
            case DeleteAccount(name):
                self._check_not_last_administrator(name, "deleted")
                self.epochs.pop(name, None)
                self.old_passwords.pop(name, None)
                return self._users.delete(DeleteUser(name))
            case ChangeAdministrator(name, administrator):
                return self._change_administrator(self._find(name), administrator)
            case ChangePermissions(vhost, user, remove, configure, write, read):
                patterns = {"configure": configure, "write": write, "read": read}
                return self._change_rights(ChangeRights(vhost, user, remove, patterns))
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

    def _upgrade_password(self, name: str, old_hash: str, new_hash: str) -> bool:
        """Replace `old_hash`, if the user still has it.

        The new hash is of the same password, in a form with which more clients can log in.
        """
        # The new hash is better if it replaces an imported one, which SCRAM clients cannot use. It is also better
        # if it has "two spellings": it then accepts the password both with and without SASLprep.
        is_better = is_imported(old_hash) or has_two_spellings(new_hash)
        if not is_better or self.password_hash(name) != old_hash:
            return False
        user = self._find(name)
        has_epochs = self.next_epoch != 0
        if has_epochs:  # unlike `_put`, this keeps the SHA-512 hash and the user's logins
            return self._users.store(replace(user, password=new_hash))
        return self._put(name, new_hash, list(user.tags))  # Replay only: logs from below feature level 8

    def _enable(self, command: EnableAuthentication) -> bool:
        if self.enabled and not command.reset:
            return False
        admin = self._users.get(ADMIN)
        other_tags = [tag for tag in admin.tags if tag != ADMINISTRATOR] if admin else []
        self._put(ADMIN, command.password_hash, [ADMINISTRATOR, *other_tags][:TAGS_MAX])
        self.decoy_key = self.decoy_key or command.decoy_key
        return True

    def _create(self, command: CreateAccount) -> bool:
        existing = self._users.get(command.name)
        if existing is None:
            return self._put(command.name, command.password_hash, [ADMINISTRATOR] if command.administrator else [])
        sha256, _ = split_pair(command.password_hash)
        # Salts are random, so an equal hash means a retry. Without a password, the role must be equal too.
        is_retry = existing.password == sha256
        if is_retry and not command.password_hash:
            is_retry = command.administrator == (ADMINISTRATOR in existing.tags)
        if is_retry:
            return False
        raise AlreadyExists(
            f"user {command.name!r} already exists; to change its password, use `plait user passwd`"
        )

    def _put_account(self, command: PutAccount) -> bool:
        if ADMINISTRATOR not in command.tags:
            self._check_not_last_administrator(command.name, "demoted")
        given = command.password_hash
        stored = self.password_hash(command.name)
        # Importing a hash again must not undo its upgrade, which would lock out SCRAM clients.
        is_kept = command.keep_password or self.has_hash(command.name, given)
        keeps_logins = isinstance(command, PutAccountKeepingLogins)
        return self._put(command.name, stored if is_kept else given, command.tags, keeps_logins)

    def _rotate(self, command: RotatePassword) -> bool:
        """Set a new password, and keep the current one valid for `keep_old_ms`.

        Setting the current password again only changes how long the old one stays valid. While the old one is
        valid, the user can return to it, but cannot get a third.
        """
        user = self._find(command.name)
        saltings = self.saltings(user.name)
        for mechanism, verifier in parse_pair(command.password_hash).items():
            if verifier.salting != saltings[mechanism]:
                raise InUse(f"the password of user {user.name!r} changed meanwhile; nothing was done; try again")
        sha256, sha512 = split_pair(command.password_hash)
        now_ms = command.log_time_ms
        old = self.old_passwords.get(user.name)
        valid_old = old if old is not None and now_ms < old.until_ms else None
        if not _is_new_password(user, sha256, sha512):  # the current password is set again
            gained_sha512 = self._set_paired_sha512(user.name, sha512)
            # Repeating a rotation with the same duration does not extend the old password's deadline.
            if valid_old is None or valid_old.kept_ms == command.keep_old_ms:
                return gained_sha512
            old_hashes = valid_old.hashes  # the old password stays the same, and only gets a new deadline
        elif valid_old is not None and not valid_old.matches(sha256, sha512):  # it would be a third password
            remaining_s = (valid_old.until_ms - now_ms) // 1_000
            raise InUse(
                f"user {user.name!r} has two valid passwords for another {remaining_s} s; "
                "nothing was done: wait, or end the older one by setting the current one with --keep-old 0s"
            )
        else:  # a new password, or a return to the old one
            old_hashes = self._replace_password(user, sha256, sha512, returns_to=valid_old)
        self.old_passwords[user.name] = OldPassword(old_hashes, command.keep_old_ms, now_ms + command.keep_old_ms)
        return True

    def _replace_password(
        self, user: User, sha256: str, sha512: str, returns_to: OldPassword | None
    ) -> dict[str, str]:
        """Store a rotation's new hashes, and return those that they replace, by mechanism.

        `returns_to` is the user's old password, if the rotation goes back to it.
        """
        # If the hashes were set separately, one may be of the new password already. That one is not replaced.
        replaced = {
            MECHANISM: "" if user.password == sha256 else user.password,
            SHA_512: "" if user.password_sha512 == sha512 else user.password_sha512,
        }
        is_paired = bool(sha512)  # an older client sends only the SHA-256 hash
        if not is_paired and returns_to is not None:  # bring back the old password's SHA-512 hash too
            sha512 = returns_to.hashes[SHA_512]
        self._users.store(replace(user, password=sha256, password_sha512=sha512, is_paired=is_paired))
        return replaced

    def _change_administrator(self, user: User, administrator: bool) -> bool:
        if administrator:
            if ADMINISTRATOR in user.tags:
                return False
            return self._put(user.name, user.password, [*user.tags, ADMINISTRATOR])
        self._check_not_last_administrator(user.name, "demoted")
        return self._put(user.name, user.password, [tag for tag in user.tags if tag != ADMINISTRATOR])

    def _check_not_last_administrator(self, name: str, action: str) -> None:
        if not self.enabled:
            return
        administrators = [user.name for user in self._users.all() if ADMINISTRATOR in user.tags]
        if administrators == [name]:
            raise InUse(
                f"user {name!r} is the last administrator and was not {action}; promote another user first"
            )

    def _change_acls(self, command: ChangeAcls) -> bool:
        """Add or remove ACLs. A missing user is created, and deleted again if the change fails."""
        user = command.user
        is_new = user != EVERYONE and not self.exists(user)
        if is_new:
            self._put(user, pair="", tags=[])
        try:
            change = ChangeRights(command.vhost, user, command.remove, {"acls": command.acls})
            return self._change_rights(change, needs_user=False) or is_new
        except PlaitError:
            if is_new:
                self.apply(DeleteAccount(user))
            raise

    def _change_rights(self, command: ChangeRights, needs_user: bool = True) -> bool:
        """Add or remove rules. Without `needs_user`, the user may be EVERYONE, which has no account."""
        self._find_vhost(command.vhost)  # raises NotFound
        vhost = command.vhost
        user = self._find(command.user).name if needs_user else command.user
        held = asdict(self._users.permissions(user, vhost) or NO_PERMISSIONS)
        for right in sorted(command.patterns):
            if right not in held:
                raise BadRequest(f"there is no right {right!r:.100}; nothing was changed")
            held[right] = _changed_pattern(command, right, held[right])
        if any(held.values()):
            return self._users.store_permissions(user, vhost, Permissions(**held))
        return self._users.clear_permissions(ClearPermissions(vhost, user))

    def _set_credential(self, command: SetCredential) -> bool:
        """Set the hash of one mechanism, as Kafka's API does, creating a missing user. "" deletes the hash."""
        name = command.name
        password_hash = command.password_hash
        if password_hash:
            parse_hash(password_hash, command.mechanism)  # raises if it is malformed
            if not self.exists(name):
                self._put(name, pair="", tags=[])
        user = self._find(name)
        if command.mechanism == SHA_512:
            return self._set_separate_sha512(user, password_hash)
        if not password_hash:
            self._check_not_last_administrator(name, "left without a password")
        if password_hash == user.password:
            return False
        self.old_passwords.pop(name, None)
        if user.is_paired:  # the SHA-512 hash is of the replaced password, which must stop working
            user = replace(user, password_sha512="", is_paired=False)
        return self._users.store(replace(user, password=password_hash))

    def _set_separate_sha512(self, user: User, sha512: str) -> bool:
        """Set only the SHA-512 hash, as Kafka's API does. The two hashes may then be of different passwords."""
        if sha512 == user.password_sha512:
            return False
        old = self.old_passwords.get(user.name)
        if old is not None and user.is_paired:
            # End the rotation for SHA-512 only. The old password still works with SHA-256 until its deadline.
            self.old_passwords[user.name] = old._replace(hashes=old.hashes | {SHA_512: ""})
        return self._users.store(replace(user, password_sha512=sha512, is_paired=False))

    def _put(self, name: str, pair: str, tags: list[str], keeps_logins: bool = False) -> bool:
        """Create or update a user. A new password also ends the user's logins, unless `keeps_logins`."""
        sha256, sha512 = split_pair(pair)
        if sha512:
            parse_pair(pair)  # raises if it is malformed
        existing = self._users.get(name)
        changed = self._users.put(PutUser(name, sha256, keep_password=False, tags=tags))
        changed |= self._set_paired_sha512(name, sha512)
        if existing is None or _is_new_password(existing, sha256, sha512):
            self.old_passwords.pop(name, None)
            needs_new_epoch = existing is None or not keeps_logins
            has_epochs = self.next_epoch != 0
            if has_epochs and needs_new_epoch:
                self.epochs[name] = self.next_epoch
        return changed

    def _set_paired_sha512(self, name: str, sha512: str) -> bool:
        """Store `sha512`, unless it is empty, as a hash of the user's password. Return whether it is new."""
        user = self._find(name)
        if sha512 in ("", user.password_sha512):
            return False
        return self._users.store(replace(user, password_sha512=sha512, is_paired=True))

    def to_sections(self) -> dict[str, object]:
        """Return the sections of a snapshot that are not empty."""
        sections = {
            "authentication": self.decoy_key,
            "access_keys": self.keys.to_snapshot(),
            "issuers": self.issuers.to_snapshot(),
            "login_epochs": dict(self.epochs),
            "old_passwords": {name: list(old) for name, old in self.old_passwords.items()},
        }
        return {name: section for name, section in sections.items() if section}

    def restore(self, sections: dict[str, Any]) -> None:
        self.decoy_key = sections.get("authentication", b"")
        self.keys.restore(sections.get("access_keys", []))
        self.issuers.restore(sections.get("issuers", []))
        self.epochs = sections.get("login_epochs", {})
        self.old_passwords = {name: OldPassword(*row) for name, row in sections.get("old_passwords", {}).items()}

    def _find(self, name: str) -> User:
        user = self._users.get(name)
        if user is None:
            raise NotFound(f"there is no user {name!r:.300}; nothing was done")
        return user


def _is_new_password(user: User, sha256: str, sha512: str) -> bool:
    """Return whether the hashes replace the user's password. Adding a missing SHA-512 hash does not."""
    if sha512 and user.password_sha512 and sha512 != user.password_sha512:
        return True
    return sha256 != user.password


def _changed_pattern(command: ChangeRights, right: str, pattern: str) -> str:
    """Add the command's rules to a right's pattern, which has one per line, or remove them. Raises NotFound."""
    held = split_rules(pattern)
    given = split_rules(command.patterns[right])
    if not command.remove:
        return "\n".join(dict.fromkeys(held + given))
    for rule in given:
        if rule not in held:
            raise NotFound(
                f"user {command.user!r} has no {right} pattern {rule!r:.100} in this namespace, only {held}; "
                "nothing was changed: revoke a pattern exactly as it was granted"
            )
    return "\n".join(rule for rule in held if rule not in given)
