"""Reads what a job's headers ask of its queue (plait/wire/headers/jobs.py)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from msgspec import msgpack

from plait.wire.errors import BadRequest
from plait.wire.headers.delivery import NAME_BYTES_MAX, TIME_MS_MAX, Delivery
from plait.wire.headers.jobs import AFTER, ORIGIN, TASK, TASK_BYTES_MAX, UNIQUE, Awaited, read_origin

HELD_UNTIL_MS = TIME_MS_MAX
"""The delivery time of a job that waits for others."""


class JobOptions(NamedTuple):
    """The field order is stored on disk."""

    unique: str = ""
    """The unique key, after the message group."""
    after: bytes = b""
    """An encoded `Awaited`."""
    origin: int | None = None
    """The offset in the id of the job that this record is a copy of."""
    origin_partition: int = 0

    def encode(self) -> bytes:
        return msgpack.encode(self)


ORDINARY_JOB = JobOptions().encode()
_DECODER = msgpack.Decoder(JobOptions)


def decode_job_options(encoded: bytes) -> JobOptions:
    return _DECODER.decode(encoded)


def read_job_options(headers: Mapping[str, bytes | None], delivery: Delivery) -> bytes:
    """Return a job's encoded options, or nothing for a message that is not a job. Raises BadRequest."""
    if TASK not in headers:
        if UNIQUE in headers or AFTER in headers:
            raise BadRequest(f"the headers {UNIQUE} and {AFTER} need the header {TASK}; nothing was stored")
        return b""
    _text(headers, TASK, TASK_BYTES_MAX)
    if not (UNIQUE in headers or AFTER in headers or ORIGIN in headers):
        return ORDINARY_JOB
    options = JobOptions()
    if UNIQUE in headers:
        options = options._replace(unique=f"{delivery.group}\0{_text(headers, UNIQUE, NAME_BYTES_MAX)}")
    if AFTER in headers:
        has_own_time = delivery.deliver_at_ms not in (0, HELD_UNTIL_MS)  # a copy of a held job has the latter
        if delivery.delay_ms or has_own_time or delivery.ttl_ms is not None:
            raise BadRequest(f"a job with the header {AFTER} cannot have a delay or a TTL; nothing was stored")
        options = options._replace(after=Awaited.decode(headers[AFTER] or b"").encode())
    if (origin := read_origin(headers)) is not None:
        partition, offset = origin
        options = options._replace(origin=offset, origin_partition=partition)
    return options.encode()


def in_partition(encoded: bytes, partition: int) -> bytes:
    """Drop the origin of a copy that has reached another partition than its id names."""
    if not encoded or encoded == ORDINARY_JOB:
        return encoded
    options = decode_job_options(encoded)
    return encoded if options.origin_partition == partition else JobOptions(options.unique, options.after).encode()


def _text(headers: Mapping[str, bytes | None], name: str, bytes_max: int) -> str:
    value = headers[name] or b""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        text = ""
    if not text or len(value) > bytes_max:
        raise BadRequest(f"header {name} must be 1 to {bytes_max} bytes of UTF-8; nothing was stored")
    return text
