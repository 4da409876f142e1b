"""Requests that manage users: passwords, access keys and permissions.

The client hashes passwords, so they never cross the network. It also generates access keys itself, so that a
retried request stores the same key.
"""

from __future__ import annotations

import secrets
from base64 import b32encode, b64encode
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

import anyio

from plait.client.network.connection import Connection
from plait.client.network.login import Login
from plait.wire.errors import BadRequest, NotFound
from plait.wire.native.requests.permissions import (
    ChangeRights,
    GrantPermissions,
    RevokePermissions,
    SetDefaultNamespace,
)
from plait.wire.native.requests.users import (
    KEEP_OLD_MS_MAX,
    CreateAccessKey,
    CreateUser,
    DeleteAccessKey,
    ListAccessKeys,
    PasswordSalt,
    PutUser,
    RotatePassword,
    SetPassword,
)
from plait.wire.native.responses import Described, Empty, Listed
from plait.wire.passwords import SALT_BYTES, Salting, hash_pair, import_hash

KEY_ID_PREFIX = "PLAK"
Patterns = str | Sequence[str]
"""One pattern or several."""


async def create_user(connection: Connection, name: str, password: str | None, administrator: bool) -> None:
    password_hash = "" if password is None else await _hash(password)
    await connection.request(lambda: CreateUser(name, password_hash, administrator), Empty)


async def put_user(
    connection: Connection,
    name: str,
    password: str | None,
    rabbitmq_hash: tuple[str, str] | None,
    tags: Sequence[str],
) -> None:
    if isinstance(tags, str):
        raise BadRequest(f"Expected a list of tags, got {tags!r:.100}; nothing was changed.")
    if password:  # it overrides any `rabbitmq_hash`
        password_hash = await _hash(password)
    elif password is None and rabbitmq_hash:
        password_hash = import_hash(*rabbitmq_hash)
    else:  # an empty hash disables password login, unless `keep_password` is set
        password_hash = ""
    keep_password = password is None and rabbitmq_hash is None
    await connection.request(lambda: PutUser(name, password_hash, keep_password, list(tags)), Empty)
    if password:
        _remember_own_password(connection, name, password)


async def set_password(connection: Connection, name: str | None, password: str, keep_old_s: float | None) -> None:
    if name is None:
        name = connection.user
        if not name:
            raise BadRequest("This client has no user: name the user whose password to change.")
    if keep_old_s is None:
        password_hash = await _hash(password)
        await connection.request(lambda: SetPassword(name, password_hash), Empty)
    elif 0 <= keep_old_s * 1_000 <= KEEP_OLD_MS_MAX:
        password_hash = await hash_for_user(connection, name, password)
        await connection.request(lambda: RotatePassword(name, password_hash, round(keep_old_s * 1_000)), Empty)
    else:
        raise BadRequest(f"The old password can stay valid for up to 366 days, got {keep_old_s:g} s.")
    _remember_own_password(connection, name, password)


def _remember_own_password(connection: Connection, name: str, password: str) -> None:
    """If the client has changed its own password, use the new one when it reconnects."""
    if isinstance(connection.login, Login) and connection.login.user == name:
        connection.login.password = password


async def hash_for_user(connection: Connection, name: str, password: str) -> str:
    """Return a password's SCRAM hashes with the user's current salts, or random salts for a new user.

    The broker can therefore tell whether the password is unchanged, and can keep the old one valid beside it.
    """
    try:
        current = (await connection.request(lambda: PasswordSalt(name), Described)).description
    except NotFound:
        return await _hash(password)
    # `current` has the SHA-256 salt at its top level, and any SHA-512 salt nested under "sha512".
    sha512 = _salting(current["sha512"]) if "sha512" in current else None
    return await anyio.to_thread.run_sync(hash_pair, password, _salting(current), sha512)


def _salting(description: dict[str, Any]) -> Salting:
    return Salting(description["salt"], description["iterations"])


async def _hash(password: str) -> str:
    sha256 = Salting(secrets.token_bytes(SALT_BYTES))
    sha512 = Salting(secrets.token_bytes(SALT_BYTES))
    return await anyio.to_thread.run_sync(hash_pair, password, sha256, sha512)


@dataclass(frozen=True, slots=True)
class AccessKey:
    """Credentials for SQS and SNS clients. The broker never returns the secret, so store it."""

    key_id: str
    secret: str = field(repr=False)
    user: str


async def create_key(connection: Connection, user: str | None) -> AccessKey:
    # As in AWS, the id has 20 characters and the secret has 40.
    key_id = KEY_ID_PREFIX + b32encode(secrets.token_bytes(10)).decode()
    secret = b64encode(secrets.token_bytes(30)).decode()
    key = AccessKey(key_id, secret, _owner(connection, user))
    await connection.request(lambda: CreateAccessKey(key.user, key.key_id, key.secret), Empty)
    return key


async def list_keys(connection: Connection, user: str | None) -> Sequence[dict[str, Any]]:
    owner = _owner(connection, user)
    return (await connection.request(lambda: ListAccessKeys(owner), Listed)).items


async def delete_key(connection: Connection, key_id: str, user: str | None) -> None:
    owner = _owner(connection, user)
    await connection.request(lambda: DeleteAccessKey(owner, key_id), Empty, idempotent=False)


def _owner(connection: Connection, user: str | None) -> str:
    if user is not None:
        return user
    if not connection.user:
        raise BadRequest("This client has no user: name the user whose access keys to manage.")
    return connection.user


class Omitted(Enum):
    """The default of `revoke`'s patterns.

    Omitting all patterns revokes everything, which an accidental None or empty list must not do.
    """

    OMITTED = "omitted"


async def grant(
    connection: Connection, user: str, namespace: str | None, *rights: Patterns
) -> Sequence[dict[str, Any]]:
    """Add permissions. `rights` are the read, write, configure, view, group and create patterns."""
    read, write, configure, view, group, create = map(_as_list, rights)
    namespace = connection.namespace if namespace is None else namespace
    # GrantPermissions has only read, write and configure. The other rights need ChangeRights.
    request = GrantPermissions(user, namespace, read, write, configure)
    if view or group or create:
        request = ChangeRights(user, namespace, read, write, configure, view, group, create, remove=False)
    return (await connection.request(lambda: request, Listed)).items


async def revoke(
    connection: Connection, user: str, namespace: str | None, *rights: Patterns | Omitted
) -> Sequence[dict[str, Any]]:
    """Like `grant`. Removes everything in the namespace only if all `rights` are omitted."""
    read, write, configure, view, group, create = (
        [] if isinstance(patterns, Omitted) else _as_list(patterns) for patterns in rights
    )
    everything = all(isinstance(patterns, Omitted) for patterns in rights)
    namespace = connection.namespace if namespace is None else namespace
    request: GrantPermissions = RevokePermissions(user, namespace, read, write, configure, everything)
    if view or group or create:
        request = ChangeRights(user, namespace, read, write, configure, view, group, create, remove=True)
    # Removing a named pattern twice raises NotFound, so only the removal of everything is safe to retry.
    return (await connection.request(lambda: request, Listed, idempotent=everything)).items


async def set_default_namespace(connection: Connection, user: str, namespace: str) -> None:
    await connection.request(lambda: SetDefaultNamespace(user, namespace), Empty)


def _as_list(patterns: object) -> list[str]:
    if not isinstance(patterns, Iterable):
        raise BadRequest(f"Expected a pattern or a list of patterns, got {patterns!r:.100}; nothing was changed.")
    return [patterns] if isinstance(patterns, str) else list(patterns)
