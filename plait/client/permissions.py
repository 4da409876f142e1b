"""Builds the requests that grant and revoke permissions."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Any

from plait.client.connection import Connection
from plait.wire.errors import BadRequest
from plait.wire.permissions import GrantPermissions, RevokePermissions
from plait.wire.responses import Listed

Patterns = str | Sequence[str]
"""One pattern or several."""


class Omitted(Enum):
    """The default of `revoke`'s patterns. It differs from any value that a program could compute by accident."""

    OMITTED = "omitted"


async def grant(
    connection: Connection, user: str, namespace: str | None, *rights: Patterns
) -> Sequence[dict[str, Any]]:
    """`rights` are the read, write and configure patterns."""
    read, write, configure = map(_as_list, rights)
    namespace = connection.namespace if namespace is None else namespace
    request = GrantPermissions(0, user, namespace, read, write, configure)
    return (await connection.request(lambda: request, Listed)).items


async def revoke(
    connection: Connection, user: str, namespace: str | None, *rights: Patterns | Omitted
) -> Sequence[dict[str, Any]]:
    """Like `grant`. Removes everything in the namespace only if all `rights` are omitted."""
    read, write, configure = ([] if isinstance(each, Omitted) else _as_list(each) for each in rights)
    everything = all(isinstance(each, Omitted) for each in rights)
    namespace = connection.namespace if namespace is None else namespace
    request = RevokePermissions(0, user, namespace, read, write, configure, everything)
    return (await connection.request(lambda: request, Listed, idempotent=everything)).items


def _as_list(patterns: object) -> list[str]:
    if not isinstance(patterns, Iterable):
        raise BadRequest(f"Expected a pattern or a list of patterns, got {patterns!r:.100}; nothing was changed.")
    return [patterns] if isinstance(patterns, str) else list(patterns)
