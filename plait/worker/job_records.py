"""What a worker stores with the broker about one attempt at a job."""

from __future__ import annotations

import os
import socket
import traceback
from functools import cache

from msgspec import msgpack

from plait.wire.jobs import Outcome
from plait.worker.failures import application_traceback, summary, type_path

TRACEBACK_CHARACTERS_MAX = 16_000
RECORD_OVERHEAD_BYTES = 512
"""What a result's record may have besides the result."""

_encode = msgpack.Encoder().encode


def success(result: bytes, started_ms: int, bytes_max: int) -> bytes:
    """Raises ValueError if the result is too large."""
    limit_bytes = bytes_max - RECORD_OVERHEAD_BYTES
    if len(result) > limit_bytes:
        raise ValueError(
            f"it has {len(result):,} bytes, and the limit is {limit_bytes:,}; store it elsewhere, and return a "
            "reference to it"
        )
    return _encode(Outcome(worker_name(), started_ms, result))


def failure(error: BaseException, started_ms: int, bytes_max: int) -> bytes:
    text = "".join(traceback.format_exception(type(error), error, application_traceback(error)))
    outcome = Outcome(worker_name(), started_ms, None, type_path(error), summary(error), _shortened(text))
    encoded = _encode(outcome)
    return encoded if len(encoded) <= bytes_max else _encode(Outcome(worker_name(), started_ms, error="too long"))


def _shortened(text: str) -> str:
    """Keep the end, which has the error. The result is valid UTF-8."""
    return text[-TRACEBACK_CHARACTERS_MAX:].encode(errors="backslashreplace").decode()


def worker_name() -> str:
    return _name_of(os.getpid())


@cache
def _name_of(pid: int) -> str:
    return f"{socket.gethostname()}:{pid}"
