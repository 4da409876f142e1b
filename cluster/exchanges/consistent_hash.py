"""The consistent-hash exchange, which sends each message to one destination, chosen by a key.

Each destination has as many buckets as its weight, and jump consistent hashing (Lamping and Veach) picks one. The
hash and the random numbers are those of Erlang's `phash2` and `exs1024`, so a key goes where RabbitMQ sends it.
"""

from __future__ import annotations

import re
import struct
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate

from cluster.exchanges.binding import Binding, DestinationKey
from cluster.model.field_tables import Arguments
from plait.wire.errors import BadRequest
from plait.wire.headers.delivery import CORRELATION_ID

CONSISTENT_HASH = "x-consistent-hash"
HASH_HEADER = "hash-header"
HASH_PROPERTY = "hash-property"
PROPERTIES = ("correlation_id", "message_id", "timestamp")

_WEIGHT = re.compile(r"\+?0*[1-9][0-9]{0,8}")
_MISSING_HASH = 45_914_356
"""The hash of Erlang's `undefined`, which stands for a header or property that the message lacks."""
_U32, _U64 = (1 << 32) - 1, (1 << 64) - 1


class HashMatcher:
    """Buckets are in the order of the bindings. Only a destination's first binding counts."""

    def __init__(self) -> None:
        self._bindings: dict[bytes, Binding] = {}
        self._owners: list[Binding] = []
        self._ends: list[int] = []
        """For each owner, the number after its last bucket. Empty until the next message after a change."""

    def add(self, key: bytes, binding: Binding) -> None:
        self._bindings[key], self._ends = binding, []

    def remove(self, key: bytes, binding: Binding) -> None:
        del self._bindings[key]
        self._ends = []

    def match(self, routing_key: str, headers: Mapping[str, bytes | None]) -> Iterable[Binding]:
        return self.pick(routing_key.encode(errors="replace"))

    def pick(self, key: bytes | None) -> list[Binding]:
        if not self._bindings:
            return []
        if not self._ends:
            first: dict[DestinationKey, Binding] = {}
            for binding in self._bindings.values():
                first.setdefault(binding.destination_key, binding)
            self._owners = list(first.values())
            self._ends = list(accumulate(int(each.routing_key) for each in self._owners))
        numbers = _random_numbers(_MISSING_HASH if key is None else _hash(key))
        bucket = 0
        while (following := int((bucket + 1) / next(numbers))) < self._ends[-1]:
            bucket = following
        return [self._owners[bisect_right(self._ends, bucket)]]


def check_hash_arguments(arguments: Arguments) -> None:
    """Raises BadRequest."""
    if HASH_HEADER in arguments and HASH_PROPERTY in arguments:
        raise BadRequest(f"{HASH_HEADER} and {HASH_PROPERTY} are mutually exclusive; give only one")
    if not isinstance(arguments.get(HASH_HEADER, ""), str):
        raise BadRequest(f"argument {HASH_HEADER} must be a header name, not {arguments[HASH_HEADER]!r:.60}")
    if arguments.get(HASH_PROPERTY, PROPERTIES[0]) not in PROPERTIES:
        raise BadRequest(
            f"Unsupported property: {arguments[HASH_PROPERTY]!s:.60}; use one of {', '.join(PROPERTIES)}"
        )


def check_weight(routing_key: str) -> None:
    """Raises BadRequest."""
    if not _WEIGHT.fullmatch(routing_key):
        raise BadRequest(
            f"the binding key of a consistent-hash exchange is its weight, an integer from 1 to 999999999, not "
            f"{routing_key!r:.60}; nothing was bound"
        )


def hashes_headers(arguments: Arguments) -> bool:
    return HASH_HEADER in arguments or HASH_PROPERTY in arguments


def hashed_value(arguments: Arguments, headers: Mapping[str, bytes | None]) -> bytes | None:
    """Return the header or property that the arguments name. Other protocols give a property as a header."""
    if HASH_HEADER in arguments:
        return headers.get(arguments[HASH_HEADER])
    name = arguments[HASH_PROPERTY]
    if name == "correlation_id":
        return headers.get(CORRELATION_ID)
    encoded = headers.get("amqp.properties")
    return _amqp_property(encoded, name) if encoded else headers.get(name)


def _amqp_property(encoded: bytes, name: str) -> bytes | None:
    """Read `message_id` or `timestamp`, which have no header of their own. Any bytes give some result."""
    flags, at, value = int.from_bytes(encoded[:2]), 2, None
    # Each property up to the timestamp: the size of its length prefix, and its fixed size.
    layout = ((1, 0), (1, 0), (4, 0), (0, 1), (0, 1), (1, 0), (1, 0), (1, 0), (1, 0), (0, 8))
    for index, (prefix, size) in enumerate(layout if name == "timestamp" else layout[:-1]):
        value = None
        if flags & 0x8000 >> index:
            start = at + prefix
            at = start + size + int.from_bytes(encoded[at:start])
            value = encoded[start:at]
    return b"%d" % int.from_bytes(value) if value and name == "timestamp" else value


def _hash(key: bytes) -> int:
    """Bob Jenkins' lookup2, with the initial value and the 27 bits that `phash2` uses for a binary."""
    a = b = 0x9E3779B9
    c = 13 * 0x9E3779B9 & _U32
    if key:
        whole = len(key) - len(key) % 12
        tail = key[whole:].ljust(11, b"\0")
        blocks = list(struct.iter_unpack("<3I", key[:whole] + tail[:8] + b"\0" + tail[8:]))
        for left, (x, y, z) in enumerate(blocks, 1 - len(blocks)):
            a, b, c = a + x, b + y, (c + z + (0 if left else len(key))) & _U32
            for first, second, third in ((13, 8, 13), (12, 16, 5), (3, 10, 15)):
                a = ((a - b - c) ^ (c >> first)) & _U32
                b = ((b - c - a) ^ (a << second)) & _U32
                c = ((c - a - b) ^ (b >> third)) & _U32
    return c & (1 << 27) - 1


def _random_numbers(seed: int) -> Iterator[float]:
    """Vigna's xorshift1024*, with a state from his xorshift64*. The numbers are above 0 and at most 1."""
    mask = (1 << 21) - 1
    high, middle, low = (((seed & mask) + 1) * prime & mask for prime in (2_097_131, 2_097_133, 2_097_143))
    x, state = high << 43 | middle << 22 | low << 1 | 1, []
    for _ in range(16):
        x ^= x >> 12
        x ^= x << 25 & _U64
        x ^= x >> 27
        state.append(x * 2_685_821_657_736_338_717 & _U64)
    at = 15
    while True:
        previous, at = state[at], (at - 1) % 16
        x = state[at] ^ (state[at] << 31 & _U64)
        state[at] = x = x ^ x >> 11 ^ previous ^ previous >> 30
        yield (x * 1_181_783_497_276_652_981 & _U64 or 1) / (1 << 64)
