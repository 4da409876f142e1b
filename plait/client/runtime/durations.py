"""Durations, which the SDK accepts as numbers in the argument's unit or as `timedelta`."""

from __future__ import annotations

from datetime import timedelta

Duration = float | timedelta
"""A number in the unit that ends the argument's name (`_s` or `_ms`), or a `timedelta`."""


def seconds(duration: Duration) -> float:
    """Convert an argument that is given in seconds."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration
