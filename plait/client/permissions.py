"""Builds the requests that grant and revoke permissions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from plait.client.connection import Connection
from plait.wire.messages import Listed
from plait.wire.permissions import GrantPermissions, RevokePermissions

Patterns = str | Sequence[str]
"""One pattern or several."""


async def change_permissions(
    connection: Connection, kind: type[GrantPermissions], user: str, namespace: str | None, *rights: Patterns
) -> Sequence[dict[str, Any]]:
    """`rights` are the read, write and configure patterns."""
    read, write, configure = ([each] if isinstance(each, str) else list(each) for each in rights)
    request = kind(0, user, connection.namespace if namespace is None else namespace, read, write, configure)
    return (await connection.request(lambda: request, Listed, idempotent=kind is not RevokePermissions)).items
