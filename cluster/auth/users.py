"""Storage of users and their permissions per virtual host. node/broker/access enforces them.

Permissions are stored only for an existing user or for EVERYONE, and are deleted with their user or virtual host.
Password hashes are secrets and never appear in errors or reprs.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from msgspec import Struct, structs

from cluster.auth.access_keys import AccessKeys
from cluster.auth.passwords import check_hash
from cluster.model.definition_commands import (
    ClearPermissions,
    DeleteUser,
    PutUser,
    ReplacePermissions,
    SetPermissions,
)
from cluster.model.field_tables import check_short_text
from plait.wire.errors import BadRequest, LimitReached, NotFound, PlaitError

USERS_MAX = 10_000
"""Maximum users per cluster."""
PERMISSIONS_MAX = 50_000
"""Maximum (user, virtual host) permission entries per cluster."""
PATTERN_CHARACTERS_MAX = 1_000
"""Maximum length of a permission pattern."""
ACLS_CHARACTERS_MAX = 20_000
"""Maximum length of a user's Kafka ACLs in one virtual host."""
EVERYONE = ""
"""Holds the ACLs of Kafka's `User:*` in the table of permissions. No user can have this name."""
TAGS_MAX = 16
"""Maximum tags per user."""
TAG_CHARACTERS_MAX = 64

_TAG = re.compile(r"[A-Za-z0-9._:-]+", re.ASCII)


@dataclass(frozen=True, slots=True)
class User:
    name: str
    password: str = field(repr=False)
    """The password hash. An empty string disables password login."""
    tags: tuple[str, ...] = ()
    """Role tags, such as "administrator"."""
    namespace: str = ""
    """The namespace of the user's Kafka, SQS and Redis clients."""
    password_sha512: str = field(default="", repr=False)
    """A verifier for SCRAM-SHA-512, which only Kafka's clients use."""
    is_paired: bool = False
    """Whether `password_sha512` was set together with `password`, and not separately through Kafka's API."""


class Permissions(Struct, frozen=True):
    """A user's permissions in a virtual host, as patterns (see patterns.py). An empty pattern matches nothing."""

    configure: str
    """Names the user may create, change and delete."""
    write: str
    """Names the user may publish to."""
    read: str
    """Names the user may consume from."""
    view: str = ""
    """Names the user may list and describe."""
    group: str = ""
    """Groups that are reserved for this user and the others whose patterns match them."""
    create: str = ""
    """Names the user may create, but not change or delete."""
    acls: str = ""
    """Kafka's ACLs, which add to the other fields (see acls.py)."""


NO_PERMISSIONS = Permissions("", "", "")


class Users:
    """The user table. Only the catalogue modifies it, after checking that the virtual host exists."""

    def __init__(self) -> None:
        self._users: dict[str, User] = {}
        self._permissions: dict[tuple[str, str], Permissions] = {}  # by (user, virtual host)
        self.sorts_tags = True
        """Whether to sort a user's tags. The catalogue sets it for each command (definition_changes.py)."""
        self.keys = AccessKeys()
        """Stored in a snapshot section of its own."""

    def get(self, name: str) -> User | None:
        return self._users.get(name)

    def all(self) -> list[User]:
        """Return all users in creation order."""
        return list(self._users.values())

    def permissions(self, user: str, vhost: str) -> Permissions | None:
        """Return a user's permissions in a virtual host, or None if the user may not connect."""
        return self._permissions.get((user, vhost))

    def permissions_of(self, user: str) -> dict[str, Permissions]:
        """Return a user's permissions by virtual host, sorted by vhost."""
        vhosts = sorted(vhost for holder, vhost in self._permissions if holder == user)
        return {vhost: self._permissions[user, vhost] for vhost in vhosts}

    def permissions_in(self, vhost: str) -> list[Permissions]:
        return [granted for (_, granted_in), granted in self._permissions.items() if granted_in == vhost]

    # Commands. Each validates before modifying the state, and returns whether the state changed.

    def put(self, command: PutUser) -> bool:
        """Create or update a user. Raises NameInvalid, BadRequest or LimitReached."""
        check_short_text("user name", command.name, min_bytes=1)
        tags = _checked_tags(command.tags)
        tags = tuple(sorted(set(tags))) if self.sorts_tags else tags
        existing = self._users.get(command.name)
        if command.keep_password:
            password = existing.password if existing is not None else ""
        else:
            password = check_hash(command.password) if command.password else ""
        if existing is None and len(self._users) >= USERS_MAX:
            raise LimitReached(
                f"user {command.name!r} was not created: a cluster has at most {USERS_MAX:,}; delete some first",
                reason="users",
            )
        user = replace(existing or User(command.name, password=""), password=password, tags=tags)
        if existing is not None and password != existing.password:
            # Drop the SHA-512 hash too, or the old password would still work with that mechanism.
            user = replace(user, password_sha512="", is_paired=False)
        return self.store(user)

    def store(self, user: User) -> bool:
        """Store a user that the caller has validated."""
        assert user.name != EVERYONE, "this user's ACLs would apply to everyone"
        existing = self._users.get(user.name)
        self._users[user.name] = user
        return user != existing

    def delete(self, command: DeleteUser) -> bool:
        """Delete a user with its permissions and access keys. Raises NotFound."""
        self._find(command.name)
        del self._users[command.name]
        self.keys.drop_user(command.name)
        for vhost in self.permissions_of(command.name):
            del self._permissions[command.name, vhost]
        return True

    def set_permissions(self, command: SetPermissions) -> bool:
        """Set a user's permissions in a virtual host. Raises NotFound, BadRequest or LimitReached."""
        held = self.permissions(command.user, command.vhost) or NO_PERMISSIONS
        granted = structs.replace(held, configure=command.configure, write=command.write, read=command.read)
        return self.store_permissions(command.user, command.vhost, granted)

    def store_permissions(self, user: str, vhost: str, granted: Permissions) -> bool:
        is_acl_for_everyone = user == EVERYONE and bool(granted.acls)  # the only entry that needs no user
        if not is_acl_for_everyone:
            self._find(user)  # raises NotFound
        check_lengths(granted)
        key = user, vhost
        existing = self._permissions.get(key)
        if existing is None and len(self._permissions) >= PERMISSIONS_MAX:
            raise LimitReached(
                f"cannot set permissions for user {user!r}: a cluster keeps at most "
                f"{PERMISSIONS_MAX:,} permissions; clear some first",
                reason="permissions",
            )
        self._permissions[key] = granted
        return granted != existing

    def replace_permissions(self, command: ReplacePermissions) -> bool:
        """Change several users' permissions, all or none. Raises NotFound, BadRequest or LimitReached."""
        before = dict(self._permissions)
        try:
            for user in command.cleared:
                self._permissions.pop((user, command.vhost), None)
            for user, patterns in command.granted.items():
                self.store_permissions(user, command.vhost, Permissions(**patterns))
        except PlaitError:
            self._permissions = before
            raise
        return self._permissions != before

    def clear_permissions(self, command: ClearPermissions) -> bool:
        """Remove a user's permissions in a virtual host. Raises NotFound."""
        if (command.user, command.vhost) not in self._permissions:
            self._find(command.user)  # having nothing to clear is an error only if the user is unknown
        return self._permissions.pop((command.user, command.vhost), None) is not None

    def drop_vhost(self, vhost: str) -> None:
        users = [user for user, granted_in in self._permissions if granted_in == vhost]
        for user in users:
            del self._permissions[user, vhost]

    def _find(self, name: str) -> User:
        user = self._users.get(name)
        if user is None:
            raise NotFound(f"there is no user {name!r:.300}; nothing was done")
        return user

    def to_snapshot(self) -> list[list[list[Any]]]:
        users = [_user_row(user) for user in self._users.values()]
        rows = []
        for (user, vhost), granted in self._permissions.items():
            row = [user, vhost, *structs.astuple(granted)]
            rows.append(_trim_for_older_nodes(row, old_length=5))  # up to `read`
        return [users, rows]

    def restore(self, users: Sequence[Sequence[Any]], permissions: Sequence[Sequence[Any]]) -> None:
        self._users = {name: User(name, password, tuple(tags), *rest) for name, password, tags, *rest in users}
        self._permissions = {(user, vhost): Permissions(*granted) for user, vhost, *granted in permissions}


def _user_row(user: User) -> list[Any]:
    row = [user.name, user.password, list(user.tags), user.namespace, user.password_sha512]
    if user.is_paired:  # stored only if true
        return [*row, user.is_paired]
    return _trim_for_older_nodes(row, old_length=3)  # up to the tags


def check_lengths(granted: Permissions) -> None:
    for right, pattern in structs.asdict(granted).items():
        limit = ACLS_CHARACTERS_MAX if right == "acls" else PATTERN_CHARACTERS_MAX
        if len(pattern) > limit:
            what = "a user's ACLs in one namespace total" if right == "acls" else "a pattern of"
            raise BadRequest(
                f"{what} {len(pattern):,} characters: at most {limit:,} are allowed; nothing was changed"
            )


def _trim_for_older_nodes(row: list[Any], old_length: int) -> list[Any]:
    """Keep only the first `old_length` fields, unless a later one is in use."""
    return row if any(row[old_length:]) else row[:old_length]


def _checked_tags(tags: Sequence[Any]) -> tuple[str, ...]:
    if len(tags) > TAGS_MAX:
        raise BadRequest(f"a user has at most {TAGS_MAX} tags; nothing was done")
    for tag in tags:
        if not isinstance(tag, str) or len(tag) > TAG_CHARACTERS_MAX or _TAG.fullmatch(tag) is None:
            raise BadRequest(
                f"tag {tag!r:.80}: a tag is 1 to {TAG_CHARACTERS_MAX} letters, digits, '.', ':', '_' and '-'; "
                "nothing was done"
            )
    return tuple(tags)
