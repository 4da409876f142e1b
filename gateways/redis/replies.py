"""Encoding of replies in RESP2 and RESP3."""

from __future__ import annotations

from typing import Final

from gateways.redis.errors import RedisError
from gateways.redis.limits import MESSAGE_CHARACTERS_MAX
from gateways.redis.reply_types import Encoded as Encoded
from gateways.redis.reply_types import Pairs as Pairs
from gateways.redis.reply_types import Push as Push
from gateways.redis.reply_types import Reply as Reply
from gateways.redis.reply_types import Several as Several
from gateways.redis.reply_types import Status as Status
from gateways.redis.reply_types import Verbatim as Verbatim

OK: Final = Status("OK")
NULL_ARRAY: Final = Encoded(b"*-1\r\n", b"_\r\n")

_HEADERS_CACHED: Final = 1_024
_BULK_HEADERS: Final = [b"$%d\r\n" % size for size in range(_HEADERS_CACHED)]
_ARRAY_HEADERS: Final = [b"*%d\r\n" % size for size in range(_HEADERS_CACHED)]


def encode(reply: Reply, protocol: int) -> bytes:
    """Raises TypeError for a value that is not a `Reply`."""
    if type(reply) is bytes:
        return _bulk(reply)
    parts: list[bytes] = []
    _append(reply, protocol == 3, parts)
    return b"".join(parts)


def _bulk(data: bytes) -> bytes:
    size = len(data)
    return (_BULK_HEADERS[size] if size < _HEADERS_CACHED else b"$%d\r\n" % size) + data + b"\r\n"


def _append(reply: Reply, resp3: bool, parts: list[bytes]) -> None:
    if type(reply) is list and (size := len(reply)) < _HEADERS_CACHED:
        parts.append(_ARRAY_HEADERS[size])
        _append_items(reply, resp3, parts)
    elif isinstance(reply, dict):
        parts.append(b"%%%d\r\n" % len(reply) if resp3 else b"*%d\r\n" % (2 * len(reply)))
        _append_items([item for pair in reply.items() for item in pair], resp3, parts)
    elif resp3 and type(reply) is Pairs:
        parts.append(b"%%%d\r\n" % len(reply))
        _append_items([item for pair in reply for item in pair], resp3, parts)
    elif isinstance(reply, (list, tuple)):
        if type(reply) is not Several:
            parts.append((b">%d\r\n" if resp3 and type(reply) is Push else b"*%d\r\n") % len(reply))
        _append_items(list(reply), resp3, parts)
    else:
        parts.append(_encode_scalar(reply, resp3))


def _append_items(items: list[Reply], resp3: bool, parts: list[bytes]) -> None:
    for item in items:
        if type(item) is bytes:
            parts.append(_bulk(item))
        else:
            _append(item, resp3, parts)


def _encode_scalar(reply: Reply, resp3: bool) -> bytes:
    if isinstance(reply, int):
        return b":%d\r\n" % reply
    if reply is None:
        return b"_\r\n" if resp3 else b"$-1\r\n"
    if isinstance(reply, Encoded):
        return reply.resp3 if resp3 else reply.resp2
    if isinstance(reply, RedisError):
        line = str(reply)[:MESSAGE_CHARACTERS_MAX].replace("\r", " ").replace("\n", " ")
        return b"-%b\r\n" % line.encode(errors="surrogateescape")
    data = reply.encode(errors="surrogateescape") if isinstance(reply, str) else reply
    if isinstance(reply, Status):
        return b"+%b\r\n" % data
    if resp3 and isinstance(reply, Verbatim):
        return b"=%d\r\ntxt:%b\r\n" % (len(data) + 4, data)
    return b"$%d\r\n%b\r\n" % (len(data), data)
