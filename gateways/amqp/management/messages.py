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
from replication.runtime.promise import all_of

GET_MESSAGES_MAX = 10_000
GET_BYTES_MAX = 64 << 20
"""A request gets no further messages once it holds this much."""
PROPERTIES_BYTES_MAX = 128 * 1024 - 20
"""What fits in the one frame in which an AMQP consumer gets them."""
_NUMBER_BYTES = {"delivery_mode": 1, "priority": 1, "timestamp": 8}
_ACTIONS = {
    "ack_requeue_true": "return",
    "ack_requeue_false": "ack",
    "reject_requeue_true": "return",
    "reject_requeue_false": "reject",
}


class Route(Struct):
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
    """Answer once a majority has synced every copy."""
    scope = await call.scope(vhost)
    try:
        scope.broker.exchanges.authorize(real_name(exchange), call.body(Route).routing_key)
    except PermissionDenied as error:  # RabbitMQ answers with 400 here, and not with 401
        raise BadRequest(error.message) from None
    request = call.body(Publish)
    try:
        is_text = request.payload_encoding == "string"
        body = (
            request.payload.encode()
            if is_text
            else base64.b64decode("".join(request.payload.split()), validate=True)
        )
    except ValueError:
        raise BadRequest("the payload is not valid base64") from None
    message = read_incoming(_encode_properties(request.properties))
    if message.user_id is not None:
        check_user(message.user_id, call.user, call.around.broker)
    routed = scope.broker.exchanges.publish(
        real_name(exchange), request.routing_key, body, message.headers, scope.client, more_keys=message.more_keys
    )
    try:
        return {"routed": await routed.wait() > 0}
    except PlaitError as error:
        if is_queue_full(error):
            raise BadRequest(f"Unable to publish message. Check queue limits: {error.message}") from None
        raise


async def get(call: Call, vhost: str, queue: str) -> list[Json]:
    """Lease the messages, and settle them together. If anything fails, they stay in the queue."""
    scope, request = await call.scope(vhost), call.body(Get)
    if request.ackmode not in _ACTIONS:
        raise BadRequest(f"Invalid ackmode value: {request.ackmode:.60}. Valid values are: {', '.join(_ACTIONS)}")
    held: list[ReceivedRecords] = []
    rows: list[Json] = []
    size_bytes, action = 0, "release"
    try:
        while (wanted := min(request.count, GET_MESSAGES_MAX) - len(rows)) > 0 and size_bytes < GET_BYTES_MAX:
            request_id = call.env.random.randbytes(8).hex()
            options = ReceiveOptions(
                request_id, 0, min(wanted, RECEIVE_RECORDS_MAX), 0, 0, scope.client, hold=True
            )
            received = await scope.broker.receiver.receive(queue, "", options).wait()
            held.append(received)
            leased = [each for runs in received.runs.values() for each in runs]
            left = received.ready + sum(each.run.count for each in leased)
            records = ((each.deliveries, record) for each in leased for record in iterate_run(each.run))
            async for deliveries, record in paced(call.env.clock, records):
                left -= 1
                size_bytes += len(record.value or b"") + len(record.packed_headers)
                rows.append(_row(scope, record, queue, deliveries, request) | {"message_count": left})
            if not leased:
                break
        action = "release" if call.client_left else _ACTIONS[request.ackmode]
    except PlaitError as error:
        raise explain_consume(scope, queue, error) from None
    finally:
        settling = [
            received.settle_until_applied(
                partition, action, [(each.lease_id, each.run.first_offset, each.run.last_offset) for each in runs]
            )
            for received in held
            for partition, runs in received.runs.items()
        ]
    await all_of(settling).wait()  # even after a failure, because the messages may have left the queue
    return rows


def _row(scope: Scope, record: Record, queue: str, deliveries: int, request: Get) -> Json:
    envelope, body = envelope_of(record, queue), bytes(record.value or b"")
    redelivered, encoded = mark_redelivery(scope, queue, envelope, deliveries)
    properties = {name: _decode_property(name, value) for name, value in decode_properties(encoded).items()}
    shown = body[: request.truncate]
    payload, encoding = "", "base64"
    if request.encoding == "auto":
        with suppress(UnicodeDecodeError):
            payload, encoding = shown.decode(), "string"
    return {
        "payload_bytes": len(body),
        "redelivered": redelivered,
        "exchange": envelope.exchange,
        "routing_key": envelope.routing_key,
        "properties": properties or [],
        "payload": payload if encoding == "string" else base64.b64encode(shown).decode(),
        "payload_encoding": encoding,
    }


def _decode_property(name: str, value: bytes) -> Any:
    if name in _NUMBER_BYTES:
        return int.from_bytes(value, "big")
    return json_value(decode_table(value) if name == "headers" else value)


def _encode_properties(given: Json) -> bytes:
    """Unknown names are ignored, as in RabbitMQ. Raises BadRequest."""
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
                decode_table(properties[name])  # which limits the nesting
            else:
                properties[name] = short(value.encode())[1:]
        except (ValueError, TypeError, AttributeError, ArithmeticError, LookupError, RecursionError, struct.error):
            raise BadRequest(f"the property {name} cannot have the value {value!r:.100}") from None
    encoded = encode_properties(properties)
    if len(encoded) > PROPERTIES_BYTES_MAX:
        raise BadRequest(
            f"the properties have {len(encoded):,} bytes; at most {PROPERTIES_BYTES_MAX:,} are allowed"
        )
    return encoded
