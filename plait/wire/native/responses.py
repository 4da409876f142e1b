"""Responses and pushed deliveries of the native protocol, version 1.

The gateway encodes frames with `welcome`, `ok`, `failed`, `deliver` and `consumer_gone`. The client decodes them
with `parse_response` and `read_result`. A response too large for a frame head is sent as LONG_OK, with its fields
as CBOR in the payload.

A frame's "head" is the list [kind, correlation id, *fields]. A "run" is a range of consecutive records.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol, TypeVar

import cbor2
from msgspec import Struct

from plait.wire import Buffer
from plait.wire.batch.records import RecordRun
from plait.wire.errors import BadRequest, PlaitError, from_wire
from plait.wire.native.fields import (
    I31_MAX,
    I63_MAX,
    NAME,
    U8_MAX,
    U31,
    U32_MAX,
    U63,
    Layout,
    boolean,
    integer,
    layout,
    mapping,
    maps,
    partitions_by_topic,
    positions,
    ranges,
    text,
    tuples,
)
from plait.wire.native.frames import HEAD_BYTES_MAX, decode_plain, encode_frame, encode_plain, is_plain

WELCOME = 2
OK = 3
ERROR = 4
LONG_OK = 6
DELIVER = 31
CONSUMER_GONE = 34

DELIVER_RUNS_MAX = 800
"""Maximum ranges of consecutive records per DELIVER frame, so that its fields fit in 64 KiB."""
MESSAGE_CHARACTERS_MAX = 4000
"""Length at which error messages are truncated."""
_APPEND_TIME = 1
_DELIVERED = "lease_id base_offset base_timestamp_ms first_delta count deliveries flags body_length"
"""The fields of each run in a DELIVER frame."""
SLOW_HOST = "slow"
"""The field of a heartbeat that asks the client to use another host."""
STOPPING = "stopping"
"""The field of a heartbeat that asks the client for KEEP_LEASES, because its node is about to stop."""
LEASES_KEPT = "kept"
"""The first field of a heartbeat that says that a stopping node has kept a consumer's leases. Its tag follows."""
NEARER_HOST = "nearer"
"""Marks the address of a host in the client's rack.

In WELCOME's limits, it is that address's key. In a heartbeat, it is the field before the address.
"""


class Welcome(Struct):
    """The broker's half of the handshake."""

    correlation: int
    version: int
    cluster_id: str
    node_id: int
    incarnation: int
    """How many times the node has started."""
    limits: dict[str, Any]
    """Includes max_frame_bytes, max_record_bytes, max_batch_bytes and the list of supported `features`."""

    def has(self, feature: str) -> bool:
        """Return whether the broker advertises a feature."""
        features = self.limits.get("features")
        return isinstance(features, list) and feature in features


class Ok(Struct):
    """A success response. `read_result` converts its fields to a typed result."""

    correlation: int
    fields: Sequence[Any]
    payload: memoryview


class Failed(Struct):
    """An error response. With correlation id 0, the error closes the connection."""

    correlation: int
    code: str
    message: str
    details: dict[str, Any]

    def error(self) -> PlaitError:
        return from_wire(self.code, self.message, self.details)


class Delivered(Struct):
    """Consecutive records delivered under one lease."""

    lease_id: int
    deliveries: int
    """The delivery count, including this delivery."""
    run: RecordRun


class Deliver(Struct):
    """Records for the consumer with this tag."""

    tag: int
    partition: int
    runs: list[Delivered]


class ConsumerGone(Struct):
    """Notice that the broker has ended a consumer, with the reason."""

    tag: int
    code: str
    message: str

    def error(self) -> PlaitError:
        return from_wire(self.code, self.message, {})


Response = Welcome | Ok | Failed | Deliver | ConsumerGone


class Leased(Protocol):
    """Consecutive records under one lease, in the form that `deliver` encodes."""

    @property
    def lease_id(self) -> int: ...
    @property
    def deliveries(self) -> int: ...
    @property
    def run(self) -> RecordRun: ...


# Encoding


def welcome(
    correlation: int, version: int, cluster_id: str, node_id: int, incarnation: int, limits: dict[str, Any]
) -> list[Buffer]:
    return encode_frame([WELCOME, correlation, version, cluster_id, node_id, incarnation, limits])


def ok(correlation: int, *fields: Any, payload: Sequence[Buffer] = ()) -> list[Buffer]:
    """Encode an OK frame. Fields over 64 KiB are sent as the payload of a LONG_OK, if `payload` is empty."""
    if payload:
        return encode_frame([OK, correlation, *fields], payload)
    try:
        return encode_frame([OK, correlation, *fields])
    except ValueError:  # the fields do not fit in a frame's head
        return encode_frame([LONG_OK, correlation], [encode_plain(list(fields))])


def ok_list(correlation: int, items: Sequence[bytes]) -> list[Buffer]:
    """Like `ok` with a list as its one field, for items that `encode_plain` has already encoded."""
    # This is the CBOR of [[item, ...]]: a list of fields, whose only field is the list of items.
    fields = _array_header(1) + _array_header(len(items)) + b"".join(items)
    if len(fields) <= HEAD_BYTES_MAX:
        # A short list is cheap to decode again, and `ok` then chooses the kind of frame.
        return ok(correlation, *cbor2.loads(fields))
    return encode_frame([LONG_OK, correlation], [fields])


def _array_header(length: int) -> bytes:
    """Encode the start of a CBOR array: its length as a number, with the major type changed to "array" (0x80)."""
    first, *rest = encode_plain(length)
    return bytes([0x80 | first, *rest])


def failed(correlation: int, error: PlaitError) -> list[Buffer]:
    """Encode an ERROR frame, omitting unencodable details and truncating a long message."""
    details = {key: value for key, value in error.details.items() if is_plain(value)}
    head = [ERROR, correlation, error.code, _sendable(error.message), details]
    try:
        return encode_frame(head)
    except ValueError:  # the details are too large or not valid UTF-8
        return encode_frame([*head[:-1], {}])  # the same head, with empty details


def consumer_gone(tag: int, error: PlaitError) -> list[Buffer]:
    return encode_frame([CONSUMER_GONE, 0, tag, error.code, _sendable(error.message)])


def deliver(tag: int, partition: int, runs: Sequence[Leased]) -> list[Buffer]:
    """Encode a DELIVER frame from at most DELIVER_RUNS_MAX ranges of leased records, without copying them."""
    return encode_frame(
        [DELIVER, 0, tag, partition, list(map(run_row, runs))], [leased.run.body for leased in runs]
    )


def run_row(leased: Leased) -> list[int]:
    """Encode the metadata of leased records. Their bytes go into the frame's payload."""
    run = leased.run
    flags = _APPEND_TIME if run.append_time else 0
    return [
        leased.lease_id,
        run.base_offset,
        run.base_timestamp_ms,
        run.first_delta,
        run.count,
        leased.deliveries,
        flags,
        len(run.body),
    ]


def _sendable(message: str) -> str:
    return message[:MESSAGE_CHARACTERS_MAX].encode("utf-8", "replace").decode()


# Decoding

_ID = integer(0, U32_MAX)

# A layout has a name for errors, a class, and one checking reader for each field of that class, in order.
_WELCOME = layout(
    "WELCOME", Welcome, _ID, integer(0, U8_MAX), NAME, integer(0, I63_MAX), integer(0, I63_MAX), mapping()
)
_ERROR = layout("ERROR", Failed, _ID, NAME, text(MESSAGE_CHARACTERS_MAX), mapping())
_GONE = layout("CONSUMER_GONE", ConsumerGone, integer(0, U32_MAX), NAME, text(MESSAGE_CHARACTERS_MAX))


def parse_response(head: Sequence[Any], payload: memoryview) -> Response:
    """Parse a frame from the broker. Raises BadRequest."""
    kind = head[0] if head else None
    if kind == DELIVER:
        return _read_deliver(head, payload)
    if kind in (OK, LONG_OK):
        return _read_ok(head, payload)
    if kind == ERROR:
        return _ERROR.read(head[1:])
    if kind == WELCOME:
        return _WELCOME.read(head[1:])
    if kind == CONSUMER_GONE:
        # This frame answers no request, so its correlation id is skipped too.
        return _GONE.read(head[2:])
    raise BadRequest(f"unknown response kind {kind!r:.40}")


def _read_ok(head: Sequence[Any], payload: memoryview) -> Ok:
    if len(head) < 2 or type(head[1]) is not int:
        raise BadRequest("the response has no correlation id")
    if head[0] == OK:
        return Ok(head[1], head[2:], payload)
    values = decode_plain(bytes(payload))
    if type(values) is not list:
        raise BadRequest("the LONG_OK payload is not a list")
    return Ok(head[1], values, memoryview(b""))


_read_rows = tuples(_DELIVERED, DELIVER_RUNS_MAX, low=-I63_MAX - 1)  # a timestamp may be negative


def read_runs(rows: Any, payload: memoryview) -> list[Delivered]:
    """Decode the rows that `run_row` encoded. Raises ValueError."""
    runs = []
    at = 0  # where the next run's body begins in `payload`
    for lease_id, base_offset, base_ms, first_delta, count, deliveries, flags, length in _read_rows(rows):
        if min(base_offset, first_delta, count, length) < 0:
            raise ValueError("a run has a negative number")
        append_time = bool(flags & _APPEND_TIME)
        run = RecordRun(base_offset, base_ms, append_time, first_delta, count, payload[at : at + length])
        runs.append(Delivered(lease_id, deliveries, run))
        at += length
    if at != len(payload):
        raise ValueError(f"its runs have {at} bytes, its payload {len(payload)}")
    return runs


def _read_deliver(head: Sequence[Any], payload: memoryview) -> Deliver:
    try:
        _kind, _correlation, tag, partition, rows = head
        return Deliver(_ID(tag), U31(partition), read_runs(rows, payload))
    except ValueError as error:
        raise BadRequest(f"DELIVER: {error}") from None


# Typed results of OK responses


class Empty(Struct):
    """Response to PING, DELETE, COMMIT, CONSUME, CANCEL, LEAVE and MEMBER_COMMIT."""


class Described(Struct):
    """Response to CREATE, DESCRIBE, STATUS and DESCRIBE_GROUP."""

    description: dict[str, Any]


class Listed(Struct):
    """Response to LIST, SUBSCRIPTIONS and GROUPS."""

    items: list[dict[str, Any]]


class ProducerCreated(Struct):
    """A newly allocated producer id and epoch, for idempotent or transactional publishing."""

    producer_id: int
    epoch: int


class Published(Struct):
    """Response to PUBLISH."""

    partition: int
    base_offset: int
    timestamp_ms: int
    throttle_ms: int
    """How long the client should pause before its next publish."""
    duplicate: bool
    """Whether the batch was already stored. If so, `base_offset` is the original offset."""
    leader: int = 0
    """The partition leader's node id, if the publish was forwarded and the client accepts leader hints."""
    address: str = ""
    """The leader's client address."""


class Fetched(Struct):
    """Response to FETCH. The payload holds the batches, and the first may start before the requested offset."""

    start_offset: int
    end_offset: int
    next_offset: int
    partitions: int = 0
    """The topic's partition count if the request named the topic as `name@cluster_id:topic_id`, otherwise 0."""


class Located(Struct):
    """Response to LOCATE: the offset found, and the partition's start and end offsets."""

    offset: int
    start: int
    end: int


class Positions(Struct):
    """Response to COMMITTED, with (partition, offset) pairs."""

    positions: list[tuple[int, int]]


class Positioned(Struct):
    """Response to POSITION: a subscription's committed offsets and the id of its latest offset reset."""

    sought: int
    """Identifies the subscription's latest offset reset (seek), or 0 if there has been none."""
    positions: list[tuple[int, int]]
    """The committed (partition, offset) pairs."""


class Counted(Struct):
    """Response to LAG."""

    count: int


class Settled(Struct):
    """Response to SETTLE, the request that acks, nacks or rejects messages or extends their leases."""

    count: int
    lost: list[tuple[int, int]]
    """Inclusive offset ranges whose leases had already ended."""
    cancelled: Sequence[tuple[int, int]] = ()
    """For "renew", the ranges that a client has cancelled."""


class Attached(Struct):
    """Response to a CONSUME with the option `keep`."""

    topic_id: int
    may_keep: bool
    """Whether the cluster already has the feature level for KEEP_LEASES."""


class Assigned(Struct):
    """A consumer group member's partition assignment, in response to JOIN and HEARTBEAT."""

    generation: int
    partitions: dict[str, list[int]]
    """The member's assigned partitions, by topic."""


# Maps each result class to its layout. `optional` is the number of final fields that a response may leave out.
_RESULTS: dict[type[Any], Layout[Any]] = {
    result_layout.kind: result_layout
    for result_layout in (
        layout("the response", Empty),
        layout("the description", Described, mapping(I31_MAX)),
        layout("the list", Listed, maps),
        layout("the response to PRODUCER", ProducerCreated, U63, U31),
        layout(
            "the response to PUBLISH",
            Published,
            U31,
            U63,
            integer(-1, I63_MAX),
            U31,
            boolean,
            U63,
            NAME,
            optional=2,
        ),
        layout("the response to FETCH", Fetched, U63, U63, U63, U31, optional=1),
        layout("the response to LOCATE", Located, U63, U63, U63),
        layout("the response to COMMITTED", Positions, tuples("partition offset", I31_MAX)),
        layout("the response to POSITION", Positioned, U63, positions(I31_MAX)),
        layout("the response to JOIN or HEARTBEAT", Assigned, U63, partitions_by_topic),
        layout("the response to CONSUME", Attached, U63, boolean),
        layout("the response to LAG", Counted, U63),
        layout("the response to SETTLE", Settled, U63, *[ranges("first last", I31_MAX)] * 2, optional=1),
    )
}

R = TypeVar(
    "R",
    Empty,
    Described,
    Listed,
    ProducerCreated,
    Published,
    Fetched,
    Located,
    Counted,
    Positions,
    Positioned,
    Assigned,
    Attached,
    Settled,
    Ok,
)


def read_result(kind: type[R], response: Ok) -> R:
    """Convert the fields of an OK response to the result class `kind`, unless that is `Ok`. Raises BadRequest."""
    value: Any = response if kind is Ok else _RESULTS[kind].read(response.fields)
    result: R = value
    return result
