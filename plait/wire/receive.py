"""Pull receive requests: RECEIVE, CANCEL_RECEIVE and SETTLE_RECEIVED. They require FEATURE_RECEIVE."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from plait.wire import Buffer
from plait.wire.dead_letters import ERROR_BYTES_MAX
from plait.wire.errors import BadRequest
from plait.wire.fields import I31_MAX, NAME, U31, U63, Layout, choice, integer, text
from plait.wire.kinds import CANCEL_RECEIVE, RECEIVE, SETTLE_RECEIVED
from plait.wire.requests import LEASED, Request, request
from plait.wire.responses import Delivered, Leased, Ok, ok, read_runs, run_row


@dataclass(slots=True)
class Receive(Request):
    """Lease messages, waiting up to `wait_ms` for the first. The leases outlive the connection."""

    KIND = RECEIVE
    name: str
    subscription: str
    """The shared subscription's name if `name` is a topic, or empty for a queue."""
    request_id: str
    """Unique among all clients. A retry with the same id gets the same messages."""
    attempt: int
    """0 at first, and higher for each retry."""
    max_records: int
    lease_ms: int
    """The lease duration, or 0 for the queue's default."""
    wait_ms: int


@dataclass(slots=True)
class CancelReceive(Request):
    """End a RECEIVE, and requeue its messages without counting the delivery."""

    KIND = CANCEL_RECEIVE
    name: str
    request_id: str


@dataclass(slots=True)
class SettleReceived(Request):
    """Like SETTLE, for messages from RECEIVE. Any node accepts it, and it may be retried."""

    KIND = SETTLE_RECEIVED
    OMIT_LAST_IF = ""
    name: str
    subscription: str
    cluster_id: str
    topic_id: int
    partition: int
    action: str
    span_ms: int
    ranges: Sequence[tuple[int, int, int]]
    error: str = ""
    """For "reject", the text to record on the dead letters."""


class ReceiveResponse(NamedTuple):
    cluster_id: str
    topic_id: int
    runs: list[tuple[int, Delivered]]
    """(partition, leased records) pairs."""


def received(
    correlation: int, cluster_id: str, topic_id: int, runs: Mapping[int, Sequence[Leased]]
) -> list[Buffer]:
    """Encode the response to RECEIVE from leased records by partition, without copying them."""
    partitions = [partition for partition, each in runs.items() for _ in each]
    leased = [run for each in runs.values() for run in each]
    rows, bodies = list(map(run_row, leased)), [each.run.body for each in leased]
    return ok(correlation, cluster_id, topic_id, partitions, rows, payload=bodies)


def read_received(response: Ok) -> ReceiveResponse:
    """Decode the response to RECEIVE. Raises BadRequest."""
    try:
        cluster_id, topic_id, partitions, rows = response.fields
        runs = list(zip(map(U31, partitions), read_runs(rows, response.payload), strict=True))
        return ReceiveResponse(NAME(cluster_id), U63(topic_id), runs)
    except (TypeError, ValueError) as error:
        raise BadRequest(f"the response to RECEIVE: {error}") from None


def _request_id(value: Any) -> Any:
    if type(value) is not str or not re.fullmatch(r"[A-Za-z0-9_-]{1,64}", value):
        raise ValueError("must be 1 to 64 of A-Z a-z 0-9 _ -")
    return value


_ACTION = choice("ack", "return", "extend", "reject", "release")
LAYOUTS: tuple[Layout[Any], ...] = (
    request("RECEIVE", Receive, NAME, NAME, _request_id, U31, integer(1, I31_MAX), U31, U31),
    request("CANCEL_RECEIVE", CancelReceive, NAME, _request_id),
    request(
        "SETTLE_RECEIVED", SettleReceived, NAME, NAME, NAME, U63, U31, _ACTION, U31, LEASED, text(ERROR_BYTES_MAX)
    ),
)
