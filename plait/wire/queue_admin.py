"""What clients and operators do with the messages of a queue beside consuming them: requests (docs/acting.md)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from plait.wire.fields import I31_MAX, NAME, U31, U63, Layout, boolean, integer, ranges
from plait.wire.kinds import CLAIM, CLAIM_RANGES_MAX, PURGE, REDRIVE, REDRIVES
from plait.wire.requests import POSITIONS, TAG, Request, request


@dataclass(slots=True)
class Claim(Request):
    """Has a consumer take over messages that others have held for long, in one partition.

    They come with DELIVER. Answered with a map: `ranges`, which they are.
    """

    KIND = CLAIM
    tag: int
    partition: int
    ranges: Sequence[tuple[int, int]]
    """(first offset, last offset), both included; none: whatever is idle, the longest held first."""
    idle_ms: int
    """How long they have been held at the least."""
    limit: int
    """At most so many messages."""
    counts: bool
    """It is another delivery of them."""


@dataclass(slots=True)
class Purge(Request):
    """Removes the messages of a queue that nobody holds. Answered with a map: `records`, how many they were."""

    KIND = PURGE
    UNSAID = 0
    name: str
    before: Sequence[tuple[int, int]]
    """(partition, offset): the first that stays. A request that is sent again removes none that came meanwhile."""
    leased: bool
    """Those that somebody holds, too."""
    topic_id: int = 0
    """See DELETE."""


@dataclass(slots=True)
class Redrive(Request):
    """Has dead letters go back where they came from. Answered with a list of maps: how far each partition is."""

    KIND = REDRIVE
    name: str
    token: str
    """Drawn by the client: the request that is sent again begins nothing new."""
    target: str
    """Where all of them go to; "": each to the queue that it came from."""
    origin: str
    """Only those that died there last; "": all."""
    limit: int
    """At most so many; 0: all."""


@dataclass(slots=True)
class Redrives(Request):
    """Asks how far a queue's redrive is. Answered as REDRIVE."""

    KIND = REDRIVES
    name: str
    stop: bool
    """It is to take no more."""


_RANGES = ranges("first last", CLAIM_RANGES_MAX)
LAYOUTS: tuple[Layout[Any], ...] = (
    request("CLAIM", Claim, TAG, U31, _RANGES, U63, integer(1, I31_MAX), boolean),
    request("PURGE", Purge, NAME, POSITIONS, boolean, U63),
    request("REDRIVE", Redrive, NAME, NAME, NAME, NAME, U63),
    request("REDRIVES", Redrives, NAME, boolean),
)
