"""Requests that manage access keys. The client generates a key, so that a retry stores the same one."""

from __future__ import annotations

import secrets
from base64 import b32encode, b64encode
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from plait.client.connection import Connection
from plait.wire.errors import BadRequest
from plait.wire.responses import Empty, Listed
from plait.wire.users import CreateAccessKey, DeleteAccessKey, ListAccessKeys

KEY_ID_PREFIX = "PLAK"


@dataclass(frozen=True, slots=True)
class AccessKey:
    """Credentials for SQS and SNS clients. The broker never returns the secret, so store it."""

    key_id: str
    secret: str = field(repr=False)
    user: str


async def create_key(connection: Connection, user: str | None) -> AccessKey:
    key_id = KEY_ID_PREFIX + b32encode(secrets.token_bytes(10)).decode()
    key = AccessKey(key_id, b64encode(secrets.token_bytes(30)).decode(), _owner(connection, user))
    await connection.request(lambda: CreateAccessKey(0, key.user, key.key_id, key.secret), Empty)
    return key


async def list_keys(connection: Connection, user: str | None) -> Sequence[dict[str, Any]]:
    owner = _owner(connection, user)
    return (await connection.request(lambda: ListAccessKeys(0, owner), Listed)).items


async def delete_key(connection: Connection, key_id: str, user: str | None) -> None:
    owner = _owner(connection, user)
    await connection.request(lambda: DeleteAccessKey(0, owner, key_id), Empty, idempotent=False)


def _owner(connection: Connection, user: str | None) -> str:
    if user is not None:
        return user
    if connection.login is None:
        raise BadRequest("This client has no user: name the user whose access keys to manage.")
    return connection.login.user
