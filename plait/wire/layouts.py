"""Requests read by what each of their fields may be: one table of all of them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from plait.wire import browse, queue_admin, requests, subscribing, transactions
from plait.wire.errors import BadRequest
from plait.wire.fields import U32_MAX, Layout
from plait.wire.requests import Request

REQUESTS: dict[int, Layout[Any]] = {
    each.kind.KIND: each
    for room in (requests, subscribing, browse, transactions, queue_admin)
    for each in room.LAYOUTS
}
"""Every request by its kind: its class, and what each of its fields may be."""

READING: frozenset[type[Request]] = frozenset(
    (
        *(requests.Ping, requests.Describe, requests.ListNames, requests.ClusterStatus, requests.ClusterSettings),
        *(requests.NewProducer, requests.Fetch, requests.Locate, requests.Committed, requests.Subscriptions),
        *(requests.Heartbeat, requests.Groups, requests.DescribeGroup),
        *(subscribing.FetchMatching, subscribing.Position, browse.Peek, browse.Pending, browse.Trace),
        *(transactions.Transactions, transactions.DescribeTransaction),
    )
)
"""Those that change nothing: when no answer came, nothing was done."""


def parse_request(head: Sequence[Any]) -> Request:
    """The request that a head is. Raises BadRequest naming the field; `correlation_of` says whom to answer."""
    kind = head[0] if head else None
    each = REQUESTS.get(kind) if type(kind) is int else None
    if each is None:
        raise BadRequest(f"there is no request of kind {kind!r:.40}; nothing was done")
    request: Request = each.read(head[1:])
    return request


def correlation_of(head: Sequence[Any]) -> int:
    """The correlation of a head that may be malformed otherwise; 0 when there is none to be found."""
    if len(head) > 1 and type(head[1]) is int and 0 < head[1] <= U32_MAX:
        return head[1]
    return 0
