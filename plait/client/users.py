"""Requests that set passwords. The client hashes them, so they never cross the network."""

from __future__ import annotations

import secrets

import anyio

from plait.client.connection import Connection
from plait.wire.errors import BadRequest
from plait.wire.passwords import SALT_BYTES, hash_password
from plait.wire.responses import Empty
from plait.wire.users import CreateUser, SetPassword


async def create_user(connection: Connection, name: str, password: str, administrator: bool) -> None:
    password_hash = await _hash(password)
    await connection.request(lambda: CreateUser(0, name, password_hash, administrator), Empty)


async def set_password(connection: Connection, name: str | None, password: str) -> None:
    login = connection.login
    if name is None:
        if login is None:
            raise BadRequest("This client has no user: name the user whose password to change.")
        name = login.user
    password_hash = await _hash(password)
    await connection.request(lambda: SetPassword(0, name, password_hash), Empty)
    if login is not None and login.user == name:
        login.password = password  # the broker now closes the connection


async def _hash(password: str) -> str:
    return await anyio.to_thread.run_sync(hash_password, password, secrets.token_bytes(SALT_BYTES))
