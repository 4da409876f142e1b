"""The catalogue's record of each mirrored queue and topic, and the changes to it, stored as MessagePack.

A "name" is a queue or topic, and a "run" is the ID of one connection of a mirror process. The direction "from"
copies into Plait, and "to" copies back to the other broker.
"""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from plait.wire.backup.operations import Count, Id

NAMES_MAX = 500
"""The most queues and topics in one request."""
PATTERNS_MAX = 20
TEXT_CHARACTERS_MAX = 1_000
SILENT_MS = 15_000
"""A mirror that has not reported for this long counts as stopped."""

Text = Annotated[str, Meta(max_length=TEXT_CHARACTERS_MAX)]
Names = Annotated[list[Text], Meta(max_length=NAMES_MAX)]
Direction = Literal["from", "to"]
Stage = Literal["following", "opening", "finished"]
"""A name is "following" while it is copied, and "finished" after the cutover.

In between it is "opening": the cutover is decided, but some partitions may still refuse publishes.
"""


class Route(Struct, frozen=True):
    direction: Direction
    protocol: Literal["kafka", "amqp", "redis", "sqs"]
    url: Text
    """The other broker's URL, without a login."""


class FinishRequest(Struct, frozen=True):
    """An operator's request to cut over, from `plait mirror finish`."""

    id: Id
    names: Count
    """The number of names it covers. A large request arrives in parts, and a mirror waits for all of them."""
    quiet_ms: Count
    """For how long the source must not change."""
    force: bool
    patterns: Annotated[tuple[Text, ...], Meta(max_length=PATTERNS_MAX)]
    """The operator's patterns that have wildcards. They also cover names that a mirror has yet to claim."""


class Mirrored(Struct, frozen=True, gc=False):
    """One queue or topic."""

    name: str
    route: Route
    run: str
    """Identifies the only connection of a mirror process that may copy it."""
    epoch: int
    """Grows with each run. Partitions refuse a lower one."""
    identity: str
    """Changes if the other broker's topic is created again. Empty if that broker cannot tell."""
    stage: Stage = "following"
    lag: int | None = None
    problem: str = ""
    """Why it is no longer copied."""
    request: FinishRequest | None = None
    refusal: str = ""
    """Why the mirror refused `request`."""

    @property
    def is_locked(self) -> bool:
        """Whether a mirror is copying into Plait, in which case a topic refuses clients' publishes."""
        return self.route.direction == "from" and self.stage == "following"


class Heartbeat(Struct, frozen=True):
    time_ms: int
    problem: str = ""
    is_connected: bool = True


class MirrorStatus(Struct, frozen=True):
    """The unfinished names of one route."""

    direction: str
    url: str
    names: int  # the number of unfinished names
    lag: int
    age_ms: int
    """The age of the oldest report among the route's mirrors."""
    problem: str
    is_lag_known: bool = True
    """If not, `lag` is the sum of the lags that were last reported."""


class Claim(Struct, tag=True):
    """Make `run` the mirror of a name. With `replaces`, do so only if that earlier run still holds the name."""

    name: Text
    route: Route
    run: Id
    identity: Text
    replaces: Annotated[str, Meta(max_length=64)] = ""


class Progress(Struct, frozen=True):
    name: Text
    lag: Count | None
    problem: Text


class Report(Struct, tag=True):
    """A run's heartbeat, with the names whose progress has changed."""

    run: Id
    problem: Text
    changed: Annotated[list[Progress], Meta(max_length=NAMES_MAX)]
    is_connected: bool = True


class RequestFinish(Struct, tag=True):
    """The change that stores an operator's `FinishRequest` for these names. A `request` of None withdraws it."""

    names: Names
    request: FinishRequest | None


class RefuseFinish(Struct, tag=True):
    names: Names
    request_id: Id
    reason: Text


class Advance(Struct, tag=True):
    """Move names to a later stage. `epochs` maps each name to the `Mirrored.epoch` that it must still have."""

    epochs: Annotated[dict[str, Count], Meta(max_length=NAMES_MAX)]
    stage: Literal["opening", "finished"]


Change = Claim | Report | RequestFinish | RefuseFinish | Advance
