"""The headers that make a message a job, and the id that names it.

    JobId("images", 0, 1234, "9f86d081884c7d65") <──> "images:0:1234:9f86d081884c7d65"

An id is the job's position and a check value. A restored or recreated queue issues positions again, and the check
value keeps an old id from naming the new job there.

A job in the outbox needs its id before it has a position. Its offset is the Unix time in microseconds, and its
partition is written as 0. The relay publishes it as a copy of the job at that offset.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import NamedTuple

from plait.wire.errors import BadRequest

TASK = "plait.task"
"""The name of the task. A queue remembers how each message with this header has ended."""
NONCE = "plait.nonce"
"""Random text, which makes the job's id unguessable."""
UNIQUE = "plait.unique"
"""A key that no other unfinished job of the queue and message group may have."""
AFTER = "plait.after"
"""The jobs that must end before this one is delivered; see `Awaited`."""
ORIGIN = "plait.job"
"""The position in the job's id, as "partition:offset". A dead letter or a retried job gets it."""

TASK_BYTES_MAX = 256
AFTER_BYTES_MAX = 256 * 1024
CHECK_BYTES = 8
OUTBOX_OFFSET_MIN = 10**15
"""No partition has this many records."""

_NUMBER = "[0-9]{1,18}"
_POSITION = re.compile(f"([0-9]{{1,9}}):({_NUMBER})")
_ID = re.compile(f"(.+):{_POSITION.pattern}:([0-9a-f]{{{2 * CHECK_BYTES}}})", re.DOTALL)
_RANGE = re.compile(f"{_POSITION.pattern}-({_NUMBER})")

Range = tuple[int, int]


class JobId(NamedTuple):
    queue: str
    partition: int
    offset: int
    check: str = ""
    """Empty for a message that is named only by its position."""

    @property
    def is_from_outbox(self) -> bool:
        return self.offset >= OUTBOX_OFFSET_MIN

    def __str__(self) -> str:
        position = f"{self.queue}:{0 if self.is_from_outbox else self.partition}:{self.offset}"
        return f"{position}:{self.check}" if self.check else position

    @classmethod
    def parse(cls, text: str) -> JobId | None:
        match = _ID.fullmatch(text)
        if match is None:
            return None
        queue, partition, offset, check = match.groups()
        return cls(queue, int(partition), int(offset), check)


def check_value(value: bytes | None, nonce: bytes | None, timestamp_ms: int) -> str:
    """Return the last part of a job's id. Each copy that a redrive or a retry makes has the same."""
    digest = blake2b(nonce or b"%d" % timestamp_ms, digest_size=CHECK_BYTES)
    digest.update(value or b"")
    return digest.hexdigest()


def origin_header(partition: int, offset: int) -> tuple[str, bytes]:
    return ORIGIN, b"%d:%d" % (partition, offset)


def read_origin(headers: Mapping[str, bytes | None]) -> tuple[int, int] | None:
    """Return the (partition, offset) of the job that a message is a copy of, if it is one."""
    match = _POSITION.fullmatch((headers.get(ORIGIN) or b"").decode("latin-1"))
    return None if match is None else (int(match[1]), int(match[2]))


def first_offset(headers: Mapping[str, bytes | None], partition: int, offset: int) -> int:
    """Return the offset in a job's id. A copy that has reached another partition is a new job."""
    origin = read_origin(headers) if ORIGIN in headers else None
    return origin[1] if origin is not None and origin[0] == partition else offset


def with_origin(
    headers: Iterable[tuple[str, bytes | None]], partition: int, offset: int
) -> list[tuple[str, bytes | None]]:
    """Return the headers for a copy of the message at that position, which keeps the id of a job."""
    pairs = list(headers)
    named = dict(pairs)
    if TASK not in named:
        return pairs
    others = [(name, value) for name, value in pairs if name != ORIGIN]
    return [*others, origin_header(partition, first_offset(named, partition, offset))]


class Awaited(NamedTuple):
    """Jobs of one queue in the same namespace, written as "0:5-20,0:30-30,1:0-9@images"."""

    queue: str
    ranges: dict[int, list[Range]]
    """The jobs' inclusive offset ranges, by partition."""

    def encode(self) -> bytes:
        parts = [f"{number}:{first}-{last}" for number, ranges in self.ranges.items() for first, last in ranges]
        return f"{','.join(parts)}@{self.queue}".encode()

    @classmethod
    def decode(cls, value: bytes) -> Awaited:
        """Raises BadRequest."""
        parts, _, queue = value.decode(errors="replace").partition("@")
        ranges: dict[int, list[Range]] = {}
        for part in parts.split(","):
            match = _RANGE.fullmatch(part)
            if match is None or not queue or len(value) > AFTER_BYTES_MAX or int(match[2]) > int(match[3]):
                raise BadRequest(
                    f"header {AFTER} must be at most {AFTER_BYTES_MAX:,} bytes in the form 0:5-20,1:0-9@QUEUE, "
                    f"not {value[:60]!r}; nothing was stored"
                )
            ranges.setdefault(int(match[1]), []).append((int(match[2]), int(match[3])))
        return cls(queue, ranges)
