"""The JSON form of messages. Keys, values and header values are text if they are UTF-8, and otherwise base64."""

from __future__ import annotations

import base64
import codecs

from gateways.http.api.call import Json, fields_of
from node.broker.results import PeekedMessage
from plait.wire.batch import Record, read_headers

HEADERS_MAX = 256
"""Maximum headers shown for one message."""


def record_json(record: Record, partition: int, max_bytes: int) -> Json:
    place = {"partition": partition, "offset": record.offset, "timestamp_ms": record.timestamp_ms}
    return place | _content(record.key, record.value, record.packed_headers, max_bytes)


def peeked_json(message: PeekedMessage, partition: int, max_bytes: int) -> Json:
    content = _content(message.key, message.value, message.headers, max_bytes)
    return {"partition": partition} | fields_of(message) | content


def bytes_json(data: bytes | None, max_bytes: int) -> Json | None:
    if data is None:
        return None
    part, truncated = data[:max_bytes], len(data) > max_bytes
    try:  # the incremental decoder drops a character that truncation has split
        encoding, text = "text", codecs.getincrementaldecoder("utf-8")().decode(part, final=not truncated)
    except UnicodeDecodeError:
        encoding, text = "base64", base64.b64encode(part).decode()
    return {"encoding": encoding, "data": text, "size_bytes": len(data), "truncated": truncated}


def _content(key: bytes | None, value: bytes | None, packed_headers: bytes, max_bytes: int) -> Json:
    headers = read_headers(packed_headers)
    content: Json = {
        "key": bytes_json(key, max_bytes),
        "value": bytes_json(value, max_bytes),
        "headers": [{"name": name, "value": bytes_json(data, max_bytes)} for name, data in headers[:HEADERS_MAX]],
    }
    if len(headers) > HEADERS_MAX:
        content["headers_omitted"] = len(headers) - HEADERS_MAX
    return content
