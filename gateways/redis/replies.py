"""Reply values and their encoding in RESP2 and RESP3."""

from __future__ import annotations

from typing import Any, Final

from gateways.redis.errors import RedisError
from gateways.redis.limits import MESSAGE_CHARACTERS_MAX

Reply = Any
"""bytes, memoryview or str (a bulk string), int, None, list or tuple (an array), dict (a map; in RESP2 a flat
array of keys and values), RedisError, or one of this module's types.
"""


class Encoded:
    """A reply that is already encoded for both protocols."""

    __slots__ = ("resp2", "resp3")

    def __init__(self, resp2: bytes, resp3: bytes | None = None) -> None:
        self.resp2 = resp2
        self.resp3 = resp2 if resp3 is None else resp3


class Status(str):
    """A simple string, which must not contain a line break."""


class Verbatim(str):
    """Text for display: a verbatim string in RESP3, and a bulk string in RESP2."""


class Pairs(list[tuple[Reply, Reply]]):
    """A map in RESP3, and an array of two-element arrays in RESP2, as XREAD returns. Keys may repeat."""


class Push(list[Reply]):
    """A pub/sub event: a push in RESP3, and an array in RESP2."""


class Several(list[Reply]):
    """Any number of replies to one command, as SUBSCRIBE sends."""


OK: Final = Status("OK")
NULL_ARRAY: Final = Encoded(b"*-1\r\n", b"_\r\n")


def encode(reply: Reply, protocol: int) -> bytes:
    """Raises TypeError for a value that is not a `Reply`."""
    if type(reply) is bytes:
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    parts: list[bytes] = []
    _append(reply, protocol == 3, parts)
    return b"".join(parts)


def _append(reply: Reply, resp3: bool, parts: list[bytes]) -> None:
    if isinstance(reply, list | tuple):
        _append_items(reply, resp3, parts)
    elif isinstance(reply, dict):
        parts.append(b"%%%d\r\n" % len(reply) if resp3 else b"*%d\r\n" % (2 * len(reply)))
        for pair in reply.items():
            _append_items(Several(pair), resp3, parts)
    else:
        parts.append(_encode_scalar(reply, resp3))


def _append_items(items: list[Reply] | tuple[Reply, ...], resp3: bool, parts: list[bytes]) -> None:
    kind = type(items)
    if resp3 and kind is Pairs:
        parts.append(b"%%%d\r\n" % len(items))
        items = [item for pair in items for item in pair]
    elif kind is not Several:
        parts.append((b">%d\r\n" if resp3 and kind is Push else b"*%d\r\n") % len(items))
    for item in items:
        if type(item) is bytes:
            parts.append(b"$%d\r\n%b\r\n" % (len(item), item))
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
        line = reply.message[:MESSAGE_CHARACTERS_MAX].replace("\r", " ").replace("\n", " ")
        return b"-%b\r\n" % line.encode(errors="surrogateescape")
    data = reply.encode(errors="surrogateescape") if isinstance(reply, str) else reply
    if isinstance(reply, Status):
        return b"+%b\r\n" % data
    if resp3 and isinstance(reply, Verbatim):
        return b"=%d\r\ntxt:%b\r\n" % (len(data) + 4, data)
    return b"$%d\r\n%b\r\n" % (len(data), data)
