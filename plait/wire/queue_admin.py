"""Queue administration requests: claim, purge, redrive and diagnose."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from plait.wire.fields import I31_MAX, NAME, U31, U63, Layout, boolean, integer, ranges
from plait.wire.kinds import CLAIM, CLAIM_RANGES_MAX, PURGE, REDRIVE, REDRIVES
from plait.wire.requests import POSITIONS, TAG, Request, request


@dataclass(slots=True)
class Claim(Request):
    """Transfer idle leases in one partition to a consumer.

    The messages arrive in DELIVER frames. The response is a map with the claimed `ranges`.
    """

    KIND = CLAIM
    tag: int
    partition: int
    ranges: Sequence[tuple[int, int]]
    """Inclusive offset ranges. If empty, any idle messages are claimed, oldest lease first."""
    idle_ms: int
    """Minimum time since a message was leased."""
    limit: int
    counts: bool
    """Whether the claim increments the delivery count."""


@dataclass(slots=True)
class Purge(Request):
    """Remove messages from a queue. The response is a map with the number of removed `records`."""

    KIND = PURGE
    OMIT_LAST_IF = 0
    name: str
    before: Sequence[tuple[int, int]]
    """(partition, first offset to keep) pairs, so that a retry does not remove newer messages."""
    leased: bool
    """Whether to remove leased messages too."""
    topic_id: int = 0
    """The expected queue id, which protects a queue recreated under the same name. 0 skips the check."""


@dataclass(slots=True)
class Redrive(Request):
    """Move dead letters back to their source queues. The response lists each partition's progress."""

    KIND = REDRIVE
    OMIT_LAST_IF = ""
    name: str
    token: str
    """An idempotency token chosen by the client, so that a retry does not start another redrive."""
    target: str
    """The destination queue. If empty, each message returns to its source."""
    origin: str
    """Unless empty, move only the messages last dead-lettered by this queue."""
    limit: int
    """Maximum messages to move, or 0 for all."""
    subscription: str = ""
    """Unless empty, move only the messages last dead-lettered by a shared subscription with this name."""


@dataclass(slots=True)
class Redrives(Request):
    """Get each partition's progress in moving messages out of a dead-letter queue, and optionally stop it."""

    KIND = REDRIVES
    name: str
    stop: bool


@dataclass(slots=True)
class Diagnose(Request):
    """List the reasons why a queue or topic is stuck. It needs no quorum."""

    KIND = 180
    name: str


_RANGES = ranges("first last", CLAIM_RANGES_MAX)
LAYOUTS: tuple[Layout[Any], ...] = (
    request("CLAIM", Claim, TAG, U31, _RANGES, U63, integer(1, I31_MAX), boolean),
    request("PURGE", Purge, NAME, POSITIONS, boolean, U63),
    request("REDRIVE", Redrive, NAME, NAME, NAME, NAME, U63, NAME),
    request("REDRIVES", Redrives, NAME, boolean),
    request("DIAGNOSE", Diagnose, NAME),
)
