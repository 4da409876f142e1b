"""The index of Redis strings: a hash table whose buckets are immutable, encoded maps.

A key takes little more than its name and 20 bytes. A snapshot is a copy of the bucket list, and a bucket's number
is a scan cursor that stays valid through changes and on every replica.

When the cluster's time is corrected, all deadlines *shift* with it. Each bucket is rewritten when it is next used.
"""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import blake2b
from typing import Any

from msgspec import Raw, Struct, msgpack

from cluster.model.time_shift import TimeShift
from node.redis_strings.operations import Value
from replication.machine.interface import Steps

NAMESPACE_MARK = "\x1f"
BUCKETS = 1 << 16
_decode = msgpack.Decoder(dict[str, Value]).decode
_split = msgpack.Decoder(dict[str, Raw]).decode
"""Decodes a bucket's names, and leaves its values encoded."""
_decode_value = msgpack.Decoder(Value).decode
_encode = msgpack.Encoder().encode


class StringIndex(Struct):
    """Holds expired values too, until they are removed."""

    buckets: dict[int, bytes] = {}
    earliest_ms: dict[int, int] = {}
    """Maps a bucket's number to a lower bound of its deadlines. Outdated while the bucket is in `unshifted`."""
    counts: dict[int, int] = {}
    """The number of strings by Redis database."""
    size_bytes: int = 0
    """The size of all values."""
    unshifted: dict[int, tuple[TimeShift, ...]] = {}
    """Maps a bucket's number to the shifts that must be applied to its deadlines before it is next used."""

    def copy(self) -> StringIndex:
        return StringIndex(
            dict(self.buckets), dict(self.earliest_ms), dict(self.counts), self.size_bytes, dict(self.unshifted)
        )

    def get(self, name: str) -> Value | None:
        bucket = self._encoded(bucket_of(name))
        if not bucket or name.encode() not in bucket:  # a search of the bytes saves decoding for most misses
            return None
        encoded = _split(bucket).get(name)
        return None if encoded is None else _decode_value(encoded)

    def put(self, name: str, value: Value | None) -> Value | None:
        """Store or remove a value, and return the previous one."""
        number = bucket_of(name)
        # The bucket's other values stay encoded (`Raw`), and `_store` writes them back as they are.
        values: dict[str, Any] = _split(self._encoded(number)) if number in self.buckets else {}
        previous = _decode_value(values.pop(name)) if name in values else None
        if value is not None:
            values[name] = value
            deadline_ms = value.deadline_ms
            if deadline_ms is not None:
                self.earliest_ms[number] = min(deadline_ms, self.earliest_ms.get(number, deadline_ms))
        self._count(name, previous, value)
        self._store(number, values)
        return previous

    def expire(self, number: int, now_ms: int) -> list[Value]:
        """Remove and return the expired values of a bucket."""
        values = self.bucket(number)
        expired = {name: value for name, value in values.items() if is_expired(value, now_ms)}
        for name in expired:
            self._count(name, values.pop(name), None)
        self.earliest_ms.pop(number, None)
        deadlines = [value.deadline_ms for value in values.values() if value.deadline_ms is not None]
        if deadlines:
            self.earliest_ms[number] = min(deadlines)
        self._store(number, values)
        return list(expired.values())

    def shift_deadlines(self, shift: TimeShift) -> None:
        """Note the shift for each bucket that has deadlines. No bucket is read or rewritten yet."""
        self.unshifted = {number: (*self.unshifted.get(number, ()), shift) for number in self.earliest_ms}

    def finish_shifts(self) -> Steps[None]:
        """Shift the buckets that are now in `unshifted`. The index may be used between steps."""
        for number in list(self.unshifted):
            self._shift_bucket(number)
            yield

    def bucket(self, number: int) -> dict[str, Value]:
        bucket = self._encoded(number)
        return _decode(bucket) if bucket else {}

    def scan(self, first: int) -> Iterator[tuple[int, dict[str, Value]]]:
        """Iterate over the buckets that are in use, from number `first`."""
        used_numbers = filter(self.buckets.get, range(first, BUCKETS))  # skips empty buckets at C speed
        return ((number, self.bucket(number)) for number in used_numbers)

    def _encoded(self, number: int) -> bytes:
        if self.unshifted:
            self._shift_bucket(number)
        return self.buckets.get(number, b"")

    def _shift_bucket(self, number: int) -> None:
        for shift in self.unshifted.pop(number, ()):
            values = _decode(self.buckets[number])
            for value in values.values():
                if value.deadline_ms is not None:
                    value.deadline_ms = shift.of_key_deadline(value.deadline_ms)
                    self.earliest_ms[number] = min(value.deadline_ms, self.earliest_ms[number])
            self._store(number, values)

    def _count(self, name: str, previous: Value | None, value: Value | None) -> None:
        """Update the totals after `value` has replaced `previous`."""
        change = 0
        if previous is not None:
            self.size_bytes -= len(previous)
            change -= 1
        if value is not None:
            self.size_bytes += len(value)
            change += 1
        if change:
            database = database_of(name)
            self.counts[database] = self.counts.get(database, 0) + change

    def _store(self, number: int, values: dict[str, Any]) -> None:
        if values:
            # Copy the bytes, because the encoder's result has spare capacity that would stay allocated.
            self.buckets[number] = bytes(memoryview(_encode(values)))
        else:
            self.buckets.pop(number, None)
            self.earliest_ms.pop(number, None)


def is_expired(value: Value, now_ms: int) -> bool:
    return value.deadline_ms is not None and value.deadline_ms <= now_ms


def string_prefix(namespace: str) -> str:
    """Return the prefix of a namespace's stored names.

    No client's key can begin with NAMESPACE_MARK, because the gateway escapes control characters.
    """
    return f"{NAMESPACE_MARK}{namespace}/" if namespace else ""


def database_of(name: str) -> int:
    """Return the number in the suffix `%db<number>`, which the Redis gateway adds outside database 0.

    Strings outside the default namespace are counted apart, as -1.
    """
    if name.startswith(NAMESPACE_MARK):
        return -1
    _, marker, number = name.rpartition("%db")
    if not marker:
        return 0
    is_number = len(number) <= 2 and number.isascii() and number.isdigit()
    return int(number) if is_number else 0


def bucket_of(name: str) -> int:
    return int.from_bytes(blake2b(name.encode(), digest_size=2).digest())
