"""Pull receive requests: RECEIVE, CANCEL_RECEIVE and SETTLE_RECEIVED."""

import re
from collections.abc import Mapping, Sequence
from typing import Annotated, Any, NamedTuple

from plait.wire import Buffer
from plait.wire.errors import BadRequest
from plait.wire.headers.dead_letters import ERROR_BYTES_MAX
from plait.wire.native.declaration import Request, request
from plait.wire.native.fields import I31_MAX, NAME, U31, U63, integer, text
from plait.wire.native.requests.core import ACTION, LEASED
from plait.wire.native.responses import Delivered, Leased, Ok, ok, read_runs, run_row


def _request_id(value: Any) -> Any:
    if type(value) is not str or not re.fullmatch(r"[A-Za-z0-9_-]{1,64}", value):
        raise ValueError("must be 1 to 64 of A-Z a-z 0-9 _ -")
    return value


@request(80, "RECEIVE", long_poll=True)
class Receive(Request):
    """Lease messages, waiting up to `wait_ms` for the first. The leases outlive the connection."""

    name: str
    subscription: str
    """The shared subscription's name if `name` is a topic, or empty for a queue."""
    request_id: Annotated[str, _request_id]
    """Unique among all clients. A retry with the same id gets the same messages."""
    attempt: Annotated[int, U31]
    """0 at first, and higher for each retry."""
    max_records: Annotated[int, integer(1, I31_MAX)]
    lease_ms: Annotated[int, U31]
    """The lease duration, or 0 for the queue's default."""
    wait_ms: Annotated[int, U31]


@request(81, "CANCEL_RECEIVE")
class CancelReceive(Request):
    """End a RECEIVE, and requeue its messages without counting the delivery."""

    name: str
    request_id: Annotated[str, _request_id]


@request(82, "SETTLE_RECEIVED", last_optional=True)
class SettleReceived(Request):
    """Like SETTLE, for messages from RECEIVE. Any node accepts it, and it may be retried."""

    name: str
    subscription: str
    cluster_id: str
    topic_id: Annotated[int, U63]
    partition: Annotated[int, U31]
    action: Annotated[str, ACTION]
    span_ms: Annotated[int, U31]
    ranges: Annotated[Sequence[tuple[int, int, int]], LEASED]
    error: Annotated[str, text(ERROR_BYTES_MAX)] = ""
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
