"""Reply values. They are apart from the encoder because mypyc cannot compile subclasses of str and list."""

from __future__ import annotations

from typing import Any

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
