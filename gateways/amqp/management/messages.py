"""Publishing one message, and getting messages from a queue."""

from __future__ import annotations

import base64
import struct
from contextlib import suppress
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

from gateways.amqp.consume_queue import explain_consume
from gateways.amqp.details import json_value
from gateways.amqp.management.call import Call, Json
from gateways.amqp.management.exchanges import real_name
from gateways.amqp.message import envelope_of, read_incoming
from gateways.amqp.publish import check_user
from gateways.amqp.redelivery import mark_redelivery
from gateways.amqp.scope import Scope
from node.broker import RECEIVE_RECORDS_MAX, ReceivedRecords, ReceiveOptions, is_queue_full
from plait.wire.amqp.properties import PROPERTY_NAMES, decode_properties, encode_properties
from plait.wire.amqp.tables import decode_table, encode_table, short
from plait.wire.batch.records import Record, iterate_run
from plait.wire.errors import BadRequest, PermissionDenied, PlaitError
from replication.runtime.pacing import paced
from replication.runtime.promise import Promise, all_of

GET_MESSAGES_MAX = 10_000
GET_BYTES_MAX = 64 << 20
"""A request gets no further messages once it holds this much."""
PROPERTIES_BYTES_MAX = 128 * 1024 - 20
"""A message's properties must fit in one AMQP frame, of which the framing and the content header take 20 bytes."""
_NUMBER_BYTES = {"delivery_mode": 1, "priority": 1, "timestamp": 8}
"""The encoded size of each numeric property."""
_ACTIONS = {
    "ack_requeue_true": "return",
    "ack_requeue_false": "ack",
    "reject_requeue_true": "return",
    "reject_requeue_false": "reject",
}
"""The broker's action for each ackmode. "return" requeues a message, and counts the delivery."""


class Route(Struct):
    """The only field that is decoded before the user's permission has been checked."""

    routing_key: str


class Publish(Route):
    properties: dict[str, Any]
    payload: str
    payload_encoding: Literal["string", "base64"]


class Get(Struct):
    count: Annotated[int, Meta(ge=0)]
    ackmode: str
    encoding: Literal["auto", "base64"]
    truncate: Annotated[int, Meta(ge=0)] | None = None


async def publish(call: Call, vhost: str, exchange: str) -> Json:
    """Publish one message, and answer once every queue that it is routed to has committed it."""
    scope = await call.scope(vhost)  # the user's session in the virtual host
    try:
        # `real_name` turns the URL's alias of the default exchange into "".
        scope.broker.exchanges.authorize(real_name(exchange), call.body(Route).routing_key)
    except PermissionDenied as error:  # RabbitMQ answers with 400 here, and not with 401
        raise BadRequest(error.message) from None
    request = call.body(Publish)
    try:
        if request.payload_encoding == "string":
            body = request.payload.encode()
        else:
            without_whitespace = "".join(request.payload.split())
            body = base64.b64decode(without_whitespace, validate=True)
    except ValueError:
        raise BadRequest("the payload is not valid base64") from None
    message = read_incoming(_encode_properties(request.properties))
    if message.user_id is not None:
        node_broker = call.around.broker
        check_user(message.user_id, call.user, node_broker)
    routed = scope.broker.exchanges.publish(
        real_name(exchange),
        request.routing_key,
        body,
        message.headers,
        scope.client,
        more_keys=message.more_keys,
    )
    try:
        return {"routed": await routed.wait() > 0}
    except PlaitError as error:
        if is_queue_full(error):
            raise BadRequest(f"Unable to publish message. Check queue limits: {error.message}") from None
        raise


async def get(call: Call, vhost: str, queue: str) -> list[Json]:
    """Lease the messages, and settle them together. If anything fails, they stay in the queue."""
    scope = await call.scope(vhost)
    request = call.body(Get)
    if request.ackmode not in _ACTIONS:
        raise BadRequest(f"Invalid ackmode value: {request.ackmode:.60}. Valid values are: {', '.join(_ACTIONS)}")
    to_settle: list[ReceivedRecords] = []
    rows: list[Json] = []
    count = min(request.count, GET_MESSAGES_MAX)
    size_bytes = 0
    action = "release"  # applies if the loop fails: it requeues the messages without counting a delivery
    try:
        while len(rows) < count and size_bytes < GET_BYTES_MAX:
            wanted = count - len(rows)
            request_id = call.env.random.randbytes(8).hex()
            options = ReceiveOptions(
                request_id,
                attempt=0,
                max_records=min(wanted, RECEIVE_RECORDS_MAX),
                lease_ms=0,
                wait_ms=0,
                client=scope.client,
                hold=True,  # the leases have no deadline
            )
            no_subscription = ""
            received = await scope.broker.receiver.receive(queue, no_subscription, options).wait()
            to_settle.append(received)
            leased = [lease for runs in received.runs.values() for lease in runs]
            # Each message reports how many remain after it: those still in the queue (`ready`), and the later ones
            # of this receive. A lease covers a `run` of consecutive records.
            remaining = received.ready + sum(lease.run.count for lease in leased)
            records = ((lease.deliveries, record) for lease in leased for record in iterate_run(lease.run))
            async for deliveries, record in paced(call.env.clock, records):
                remaining -= 1
                size_bytes += len(record.value or b"") + len(record.packed_headers)
                rows.append(_row(scope, record, queue, deliveries, request) | {"message_count": remaining})
            if not leased:
                break
        # A client that has disconnected will never see the messages, so they are given back.
        action = "release" if call.client_left else _ACTIONS[request.ackmode]
    except PlaitError as error:
        raise explain_consume(scope, queue, error) from None
    finally:
        settling = _settle(to_settle, action)
    # `all_of` ignores a failure to settle. The client gets the messages anyway, since they may be gone from the
    # queue.
    await all_of(settling).wait()
    return rows


def _settle(held: list[ReceivedRecords], action: str) -> list[Promise[None]]:
    settling = []
    for received in held:
        for partition, runs in received.runs.items():
            ranges = [(leased.lease_id, leased.run.first_offset, leased.run.last_offset) for leased in runs]
            settling.append(received.settle_until_applied(partition, action, ranges))
    return settling


def _row(scope: Scope, record: Record, queue: str, deliveries: int, request: Get) -> Json:
    envelope = envelope_of(record, queue)
    body = bytes(record.value or b"")
    redelivered, encoded = mark_redelivery(scope, queue, envelope, deliveries)
    properties = {name: _decode_property(name, value) for name, value in decode_properties(encoded).items()}
    shown = body[: request.truncate]
    payload = ""
    encoding = "base64"
    if request.encoding == "auto":
        with suppress(UnicodeDecodeError):
            payload = shown.decode()
            encoding = "string"
    return {
        "payload_bytes": len(body),
        "redelivered": redelivered,
        "exchange": envelope.exchange,
        "routing_key": envelope.routing_key,
        "properties": properties or [],  # RabbitMQ shows an empty table as []
        "payload": payload if encoding == "string" else base64.b64encode(shown).decode(),
        "payload_encoding": encoding,
    }


def _decode_property(name: str, value: bytes) -> Any:
    if name in _NUMBER_BYTES:
        return int.from_bytes(value, "big")
    return json_value(decode_table(value) if name == "headers" else value)


def _encode_properties(given: Json) -> bytes:
    """Encode the JSON properties of a message for AMQP.

    Unknown names are ignored, as in RabbitMQ. Raises BadRequest.
    """
    properties = {}
    for name in PROPERTY_NAMES:
        value = given.get(name)
        try:
            if value is None or (name == "headers" and value == []):
                continue
            if name in _NUMBER_BYTES:
                properties[name] = int(value).to_bytes(_NUMBER_BYTES[name], "big")
            elif name == "headers":
                properties[name] = encode_table(value)
                decode_table(properties[name])  # raises if the table is nested too deeply
            else:
                # `short` raises if the text is too long for an AMQP short string. Drop the length byte it adds.
                properties[name] = short(value.encode())[1:]
        except (ValueError, TypeError, AttributeError, ArithmeticError, LookupError, RecursionError, struct.error):
            raise BadRequest(f"the property {name} cannot have the value {value!r:.100}") from None
    encoded = encode_properties(properties)
    if len(encoded) > PROPERTIES_BYTES_MAX:
        raise BadRequest(
            f"the properties have {len(encoded):,} bytes; at most {PROPERTIES_BYTES_MAX:,} are allowed"
        )
    return encoded
