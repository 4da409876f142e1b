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


def describe_age(seconds: int) -> str:
    """Format a duration with its two largest units, such as "3d 4h"."""
    parts: list[str] = []
    for unit, size in (("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)):
        count, seconds = divmod(seconds, size)
        is_leading_zero = count == 0 and not parts
        if not is_leading_zero or unit == "s":
            parts.append(f"{count}{unit}")
        if len(parts) == 2:
            break
    return " ".join(parts)
