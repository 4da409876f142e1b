"""The registry and parser of all native protocol requests."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from plait.wire import (
    backup,
    browse,
    exchanges,
    partition_transfer,
    permissions,
    queue_admin,
    receive,
    requests,
    subscribing,
    transactions,
    users,
)
from plait.wire.errors import BadRequest
from plait.wire.fields import U32_MAX, Layout
from plait.wire.requests import Request

REQUESTS: dict[int, Layout[Any]] = {
    each.kind.KIND: each
    for module in (
        requests,
        subscribing,
        backup,
        browse,
        transactions,
        queue_admin,
        receive,
        partition_transfer,
        users,
        permissions,
        exchanges,
    )
    for each in module.LAYOUTS
}
"""The schema of each request, by request number."""

READ_ONLY: frozenset[type[Request]] = frozenset(
    (
        *(requests.Ping, requests.Describe, requests.ListNames, requests.ClusterStatus, requests.ClusterSettings),
        *(requests.NewProducer, requests.Fetch, requests.Locate, requests.Committed, requests.Subscriptions),
        *(requests.Heartbeat, requests.Groups, requests.DescribeGroup),
        *(backup.BackupDefinitions, backup.BackupOffsets, backup.BackupStrings),
        *(subscribing.FetchMatching, subscribing.Position, browse.Peek, browse.Pending, browse.Trace),
        *(transactions.Transactions, transactions.DescribeTransaction, users.ListUsers),
        partition_transfer.ExportPage,
        *(exchanges.DescribeExchange, exchanges.ListExchanges, exchanges.ListBindings),
    )
)
"""Requests without side effects, for which a lost response does not leave the outcome unknown."""


def parse_request(head: Sequence[Any]) -> Request:
    """Parse a frame's [kind, correlation id, *fields] as a request. Raises BadRequest naming an invalid field."""
    kind = head[0] if head else None
    each = REQUESTS.get(kind) if type(kind) is int else None
    if each is None:
        raise BadRequest(f"there is no request of kind {kind!r:.40}; nothing was done")
    request: Request = each.read(head[1:])
    return request


def correlation_of(head: Sequence[Any]) -> int:
    """Return the correlation id of a possibly malformed request, or 0 if it has none."""
    if len(head) > 1 and type(head[1]) is int and 0 < head[1] <= U32_MAX:
        return head[1]
    return 0
