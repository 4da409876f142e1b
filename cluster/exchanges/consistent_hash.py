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
"""An integer from 1 to 999,999,999."""
_MISSING_HASH = 45_914_356
"""The hash of Erlang's `undefined`, which stands for a header or property that the message lacks."""
_U32 = (1 << 32) - 1
_U64 = (1 << 64) - 1
_U21 = (1 << 21) - 1
_U27 = (1 << 27) - 1
_GOLDEN_RATIO = 0x9E3779B9
_AMQP_PROPERTIES = (
    # name, presence flag, bytes of its length prefix, fixed size in bytes
    ("content_type", 0x8000, 1, 0),
    ("content_encoding", 0x4000, 1, 0),
    ("headers", 0x2000, 4, 0),
    ("delivery_mode", 0x1000, 0, 1),
    ("priority", 0x0800, 0, 1),
    ("correlation_id", 0x0400, 1, 0),
    ("reply_to", 0x0200, 1, 0),
    ("expiration", 0x0100, 1, 0),
    ("message_id", 0x0080, 1, 0),
    ("timestamp", 0x0040, 0, 8),
)
"""AMQP's basic properties up to the timestamp, in their encoded order."""


class HashMatcher:
    """Chooses one binding for each message.

    Buckets are in the order of the bindings. Only a destination's first binding counts. Its routing key is
    the weight.
    """

    def __init__(self) -> None:
        self._bindings: dict[bytes, Binding] = {}
        self._bucket_owners: list[Binding] = []
        """The first binding of each destination."""
        self._ends: list[int] = []
        """The cumulative weights of `_bucket_owners`. A change empties it, and the next `pick` rebuilds it."""

    def add(self, key: bytes, binding: Binding) -> None:
        self._bindings[key] = binding
        self._ends = []

    def remove(self, key: bytes, binding: Binding) -> None:
        del self._bindings[key]
        self._ends = []

    def match(self, routing_key: str, headers: Mapping[str, bytes | None]) -> Iterable[Binding]:
        return self.pick(routing_key.encode(errors="replace"))

    def pick(self, key: bytes | None) -> list[Binding]:
        if not self._bindings:
            return []
        if not self._ends:
            self._assign_buckets()
        # Jump consistent hashing: jump ahead at random, and stay in the last bucket before the end.
        numbers = _random_numbers(_MISSING_HASH if key is None else _hash(key))
        bucket_count = self._ends[-1]
        bucket = 0
        while True:
            next_bucket = int((bucket + 1) / next(numbers))
            if next_bucket >= bucket_count:
                owner_index = bisect_right(self._ends, bucket)
                return [self._bucket_owners[owner_index]]
            bucket = next_bucket

    def _assign_buckets(self) -> None:
        first: dict[DestinationKey, Binding] = {}
        for binding in self._bindings.values():
            first.setdefault(binding.destination_key, binding)
        self._bucket_owners = list(first.values())
        weights = [int(binding.routing_key) for binding in self._bucket_owners]
        self._ends = list(accumulate(weights))


def check_hash_arguments(arguments: Arguments) -> None:
    """Raise BadRequest unless an exchange's arguments name at most one valid header or property."""
    if HASH_HEADER in arguments and HASH_PROPERTY in arguments:
        raise BadRequest(f"{HASH_HEADER} and {HASH_PROPERTY} are mutually exclusive; give only one")
    if not isinstance(arguments.get(HASH_HEADER, ""), str):
        raise BadRequest(f"argument {HASH_HEADER} must be a header name, not {arguments[HASH_HEADER]!r:.60}")
    if HASH_PROPERTY in arguments and arguments[HASH_PROPERTY] not in PROPERTIES:
        raise BadRequest(
            f"Unsupported property: {arguments[HASH_PROPERTY]!s:.60}; use one of {', '.join(PROPERTIES)}"
        )


def check_weight(routing_key: str) -> None:
    """Raise BadRequest unless a binding's routing key is a valid weight."""
    if not _WEIGHT.fullmatch(routing_key):
        raise BadRequest(
            f"the binding key of a consistent-hash exchange is its weight, an integer from 1 to 999999999, not "
            f"{routing_key!r:.60}; nothing was bound"
        )


def hashes_headers(arguments: Arguments) -> bool:
    return HASH_HEADER in arguments or HASH_PROPERTY in arguments


def hashed_value(arguments: Arguments, headers: Mapping[str, bytes | None]) -> bytes | None:
    """Return the header or property that the arguments name.

    A message from AMQP has its properties encoded in the header "amqp.properties". For a message without that
    header, a plain header with the property's name is used. The correlation id is read only from its own header.
    """
    if HASH_HEADER in arguments:
        return headers.get(arguments[HASH_HEADER])
    name = arguments[HASH_PROPERTY]
    if name == "correlation_id":
        return headers.get(CORRELATION_ID)
    encoded = headers.get("amqp.properties")
    return _amqp_property(encoded, name) if encoded else headers.get(name)


def _amqp_property(encoded: bytes, name: str) -> bytes | None:
    """Read `message_id` or `timestamp` from AMQP's encoded properties. Malformed bytes raise no error."""
    flags = int.from_bytes(encoded[:2])
    position = 2
    for property_name, flag, prefix_bytes, fixed_bytes in _AMQP_PROPERTIES:
        if not flags & flag:
            continue
        start = position + prefix_bytes
        variable_bytes = int.from_bytes(encoded[position:start])
        position = start + fixed_bytes + variable_bytes
        if property_name == name:
            value = encoded[start:position]
            if value and name == "timestamp":  # it is hashed as decimal text
                return b"%d" % int.from_bytes(value)
            return value
    return None


def _hash(key: bytes) -> int:
    """Bob Jenkins' lookup2, with the initial value and the 27 bits that `phash2` uses for a binary."""
    a = _GOLDEN_RATIO
    b = _GOLDEN_RATIO
    c = (13 * _GOLDEN_RATIO) & _U32
    if not key:
        return c & _U27
    # The key is read in blocks of three 32-bit words. The last block has the remaining 0 to 11 bytes, and
    # leaves the lowest byte of its third word free for the key's length.
    tail_start = len(key) - len(key) % 12
    tail = key[tail_start:].ljust(11, b"\0")
    blocks = list(struct.iter_unpack("<3I", key[:tail_start]))
    x, y, z = struct.unpack("<3I", tail[:8] + b"\0" + tail[8:])
    blocks.append((x, y, z + len(key)))
    for x, y, z in blocks:
        a += x
        b += y
        c = (c + z) & _U32
        for first_shift, second_shift, third_shift in ((13, 8, 13), (12, 16, 5), (3, 10, 15)):  # lookup2's mix
            a = ((a - b - c) ^ (c >> first_shift)) & _U32
            b = ((b - c - a) ^ (a << second_shift)) & _U32
            c = ((c - a - b) ^ (b >> third_shift)) & _U32
    return c & _U27


def _random_numbers(seed: int) -> Iterator[float]:
    """Vigna's xorshift1024*, with a state from his xorshift64*. The numbers are above 0 and at most 1."""
    # Erlang expands the seed to 64 bits: three fields of 21 bits, and a lowest bit of 1.
    base = (seed & _U21) + 1
    high = (base * 2_097_131) & _U21
    middle = (base * 2_097_133) & _U21
    low = (base * 2_097_143) & _U21
    x = (high << 43) | (middle << 22) | (low << 1) | 1
    state = []
    for _ in range(16):  # xorshift64*
        x ^= x >> 12
        x ^= (x << 25) & _U64
        x ^= x >> 27
        state.append((x * 2_685_821_657_736_338_717) & _U64)
    position = 15
    while True:  # xorshift1024*
        previous = state[position]
        position = (position - 1) % 16
        x = state[position]
        x ^= (x << 31) & _U64
        x ^= (x >> 11) ^ previous ^ (previous >> 30)
        state[position] = x
        number = (x * 1_181_783_497_276_652_981) & _U64
        yield (number or 1) / (1 << 64)  # never 0, because the caller divides by it
