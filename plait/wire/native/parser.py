"""The parser of all native protocol requests."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from plait.wire.errors import BadRequest
from plait.wire.native.declaration import REQUESTS as REQUESTS
from plait.wire.native.declaration import Request
from plait.wire.native.fields import U32_MAX
from plait.wire.native.requests import (  # noqa: F401 - importing a module registers its requests
    backup,
    browse,
    core,
    definitions,
    exchanges,
    jobs,
    mirrors,
    permissions,
    policies,
    queue_admin,
    quotas,
    receive,
    subscriptions,
    transactions,
    users,
)


def parse_request(head: Sequence[Any]) -> Request:
    """Parse a frame's [kind, correlation id, *fields] as a request. Raises BadRequest naming an invalid field."""
    kind = head[0] if head else None
    layout = REQUESTS.get(kind) if type(kind) is int else None
    if layout is None:
        raise BadRequest(f"there is no request of kind {kind!r:.40}; nothing was done")
    request: Request = layout.read(head[1:])
    return request


def correlation_of(head: Sequence[Any]) -> int:
    """Return the correlation id of a possibly malformed request, or 0 if it has none."""
    if len(head) > 1 and type(head[1]) is int and 0 < head[1] <= U32_MAX:
        return head[1]
    return 0
