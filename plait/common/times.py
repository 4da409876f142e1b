"""Format times as text."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Literal

_EPOCH = datetime(1970, 1, 1)


def format_time(time_ms: int, precision: Literal["seconds", "milliseconds"] = "milliseconds") -> str:
    """Format Unix milliseconds as an ISO 8601 time in UTC."""
    try:
        moment = _EPOCH + timedelta(milliseconds=time_ms)
    except OverflowError:  # a producer's timestamp can be after the year 9999
        return str(time_ms)
    return moment.isoformat(timespec=precision) + "Z"
