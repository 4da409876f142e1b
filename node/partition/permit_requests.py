"""How a partition asks partition 0 for the permits of a rate limit, and its answer. See rate_limits/."""

from __future__ import annotations

from msgspec import Struct


class PermitRequest(Struct, frozen=True):
    subscription: str
    is_per_key: bool
    interval_ns: int
    """The limit as the requesting partition knows it."""
    partition: int
    wanted: dict[bytes, int]
    unused: dict[bytes, int]
    """The permits that the partition returns."""


class Grant(Struct, frozen=True, array_like=True):
    permits: int
    retry_ns: int
    """How long to wait before asking for more, or 0 if all that were wanted are granted."""
