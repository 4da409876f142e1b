"""Users, and what each may do in which virtual host. Stored here, and checked by those who let people in.

user ──(virtual host)──> configure, write, read: regular expressions for names, as RabbitMQ has them

A hash of a password is a secret like the password: nothing here shows it, not even in an error.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from cluster.auth.passwords import check_hash
from cluster.model.definition_commands import ClearPermissions, DeleteUser, PutUser, SetPermissions
from cluster.model.field_tables import check_short_text
from plait.wire.errors import BadRequest, LimitReached, NotFound

USERS_MAX = 10_000
"""Users of a cluster."""
PERMISSIONS_MAX = 50_000
"""Pairs of a user and a virtual host for which a cluster keeps permissions."""
PATTERN_CHARACTERS_MAX = 1_000
"""Characters of one pattern of a permission."""
TAGS_MAX = 16
"""Tags of a user."""
TAG_CHARACTERS_MAX = 64
"""Characters of a tag."""

_TAG = re.compile(r"[A-Za-z0-9._:-]+", re.ASCII)


@dataclass(frozen=True, slots=True)
class User:
    """Someone who may come in."""

    name: str
    password: str = field(repr=False)
    """As cluster/auth/passwords.py hashes it; "": no password lets the user in."""
    tags: tuple[str, ...] = ()
    """What else the user is, "administrator" and the like; sorted."""


@dataclass(frozen=True, slots=True)
class Permissions:
    """What a user may do in a virtual host, as regular expressions that names must match; "" matches none."""

    configure: str
    """Declare, delete and bind."""
    write: str
    """Publish to."""
    read: str
    """Consume from."""


class Users:
    """All of them. Changed by the catalogue alone; it sees to it that virtual hosts are there."""

    def __init__(self) -> None:
        self._users: dict[str, User] = {}
        self._permissions: dict[tuple[str, str], Permissions] = {}  # by (user, virtual host)

    def get(self, name: str) -> User | None:
        """The user of that name."""
        return self._users.get(name)

    def all(self) -> list[User]:
        """All, in the order of their making."""
        return list(self._users.values())

    def permissions(self, user: str, host: str) -> Permissions | None:
        """What a user may do in a virtual host; None: nothing, not even connect."""
        return self._permissions.get((user, host))

    def permissions_of(self, user: str) -> dict[str, Permissions]:
        """The same for all virtual hosts."""
        return {host: given for (name, host), given in self._permissions.items() if name == user}

    # changing; each raises a PlaitError before it changes anything, and says whether it has

    def put(self, command: PutUser) -> bool:
        """Raises NameInvalid, BadRequest, LimitReached."""
        check_short_text("user's name", command.name, 1)
        tags = _checked_tags(command.tags)
        known = self._users.get(command.name)
        if command.keep_password:
            password = known.password if known is not None else ""
        else:
            password = check_hash(command.password) if command.password else ""
        if known is None and len(self._users) >= USERS_MAX:
            raise LimitReached(
                f"user {command.name!r} was not created: a cluster has at most {USERS_MAX:,}; delete some first"
            )
        user = User(command.name, password, tags)
        self._users[command.name] = user
        return user != known

    def delete(self, command: DeleteUser) -> bool:
        """Raises NotFound."""
        self._find(command.name)
        del self._users[command.name]
        for key in [key for key in self._permissions if key[0] == command.name]:
            del self._permissions[key]
        return True

    def permit(self, command: SetPermissions) -> bool:
        """Raises NotFound, BadRequest, LimitReached."""
        self._find(command.user)
        for pattern in (command.configure, command.write, command.read):
            if len(pattern) > PATTERN_CHARACTERS_MAX:
                raise BadRequest(
                    f"a pattern of {len(pattern):,} characters: at most {PATTERN_CHARACTERS_MAX:,} are allowed; "
                    "nothing was changed"
                )
        key = command.user, command.host
        known = self._permissions.get(key)
        if known is None and len(self._permissions) >= PERMISSIONS_MAX:
            raise LimitReached(
                f"user {command.user!r} was permitted nothing: a cluster keeps at most {PERMISSIONS_MAX:,} "
                "permissions; clear some first"
            )
        given = Permissions(command.configure, command.write, command.read)
        self._permissions[key] = given
        return given != known

    def clear(self, command: ClearPermissions) -> bool:
        """Raises NotFound."""
        self._find(command.user)
        return self._permissions.pop((command.user, command.host), None) is not None

    def drop_host(self, host: str) -> None:
        """The virtual host is gone."""
        for key in [key for key in self._permissions if key[1] == host]:
            del self._permissions[key]

    def _find(self, name: str) -> User:
        user = self._users.get(name)
        if user is None:
            raise NotFound(f"there is no user {name!r:.300}; nothing was done")
        return user

    # snapshots

    def plain(self) -> list[list[list[Any]]]:
        """All of it as plain values; equal states give equal ones."""
        users = [[user.name, user.password, list(user.tags)] for user in self._users.values()]
        rows = [[*key, given.configure, given.write, given.read] for key, given in self._permissions.items()]
        return [users, rows]

    def become(self, users: Sequence[Sequence[Any]], permissions: Sequence[Sequence[Any]]) -> None:
        """What `plain` gave."""
        self._users = {name: User(name, password, tuple(tags)) for name, password, tags in users}
        self._permissions = {(user, host): Permissions(*given) for user, host, *given in permissions}


def check_pattern(pattern: str) -> str:
    """The pattern, if it is a regular expression. Raises BadRequest.

    To be asked before a command is sent: nodes whose versions of Python differ in what they take for one must not
    differ in what the catalogue is.
    """
    try:
        re.compile(pattern)
    except (re.error, RecursionError, OverflowError) as error:
        raise BadRequest(f"{pattern!r:.100} is no regular expression: {error}; nothing was changed") from None
    return pattern


def _checked_tags(tags: Sequence[Any]) -> tuple[str, ...]:
    if len(tags) > TAGS_MAX:
        raise BadRequest(f"a user has at most {TAGS_MAX} tags; nothing was done")
    for tag in tags:
        if not isinstance(tag, str) or len(tag) > TAG_CHARACTERS_MAX or _TAG.fullmatch(tag) is None:
            raise BadRequest(
                f"tag {tag!r:.80}: a tag is 1 to {TAG_CHARACTERS_MAX} letters, digits, '.', ':', '_' and '-'; "
                "nothing was done"
            )
    return tuple(sorted(set(tags)))
