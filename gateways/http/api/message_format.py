"""The JSON form of messages. Keys, values and header values are text if they are UTF-8, and otherwise base64."""

from __future__ import annotations

import base64
import codecs
from contextlib import suppress

from gateways.http.api.call import Json, fields_of
from plait.browsing.fields import Field, decode_fields
from plait.browsing.partition_scan import Found
from plait.wire.errors import BatchInvalid
from plait.wire.headers.dead_letters import ERROR_BYTES_MAX

HEADERS_MAX = 256
"""Maximum headers shown for one message."""


def message_json(found: Found, max_bytes: int) -> Json:
    """`headers` are as stored. `fields` and `properties` are as the publisher's protocol has them."""
    record, decoded = found.record, decode_fields(found.record).shown
    stored: list[Field] = []
    with suppress(BatchInvalid):  # `properties` reports it
        stored = [Field(*each) for each in record.headers]
    message: Json = {"partition": found.partition, "offset": record.offset, "timestamp_ms": record.timestamp_ms}
    message |= {} if found.delivery is None else fields_of(found.delivery)
    message |= {"key": bytes_json(record.key, max_bytes), "value": bytes_json(record.value, max_bytes)}
    for name, fields in (("headers", stored), ("fields", decoded.headers), ("properties", decoded.properties)):
        message[name] = [_field_json(each, max_bytes) for each in fields[:HEADERS_MAX]]
        if len(fields) > HEADERS_MAX:
            message[f"{name}_omitted"] = len(fields) - HEADERS_MAX
    if decoded.is_packed:
        message["packed"] = True
    if decoded.error:  # whole, because a traceback ends with its cause
        message["error"] = decoded.error[:ERROR_BYTES_MAX].decode(errors="backslashreplace")
    return message


def bytes_json(data: bytes | None, max_bytes: int) -> Json | None:
    if data is None:
        return None
    part, truncated = data[:max_bytes], len(data) > max_bytes
    try:  # the incremental decoder drops a character that truncation has split
        encoding, text = "text", codecs.getincrementaldecoder("utf-8")().decode(part, final=not truncated)
    except UnicodeDecodeError:
        encoding, text = "base64", base64.b64encode(part).decode()
    return {"encoding": encoding, "data": text, "size_bytes": len(data), "truncated": truncated}


def _field_json(field: Field, max_bytes: int) -> Json:
    optional = {"type": field.type or None, "time_ms": field.time_ms}
    found: Json = {"name": field.name, "value": bytes_json(field.value, max_bytes)}
    return found | {name: value for name, value in optional.items() if value is not None}
