"""Queue administration requests: claim, purge, redrive, diagnose, overview, and those of workers."""

from collections.abc import Sequence
from typing import Annotated, Any

from plait.wire.native.declaration import Request, request
from plait.wire.native.features import CLAIM_RANGES_MAX
from plait.wire.native.fields import I31_MAX, U31, U63, integer, mapping, ranges
from plait.wire.native.requests.core import POSITIONS, TAG

ATTRIBUTES_MAX = 8_192
"""More entries than fit into the attributes of a topic or queue."""
_CLAIMED = ranges("first last", CLAIM_RANGES_MAX)


@request(55, "CLAIM")
class Claim(Request):
    """Transfer idle leases in one partition to a consumer.

    The messages arrive in DELIVER frames. The response is a map with the claimed `ranges`.
    """

    tag: Annotated[int, TAG]
    partition: Annotated[int, U31]
    ranges: Annotated[Sequence[tuple[int, int]], _CLAIMED]
    """Inclusive offset ranges. If empty, any idle messages are claimed, oldest lease first."""
    idle_ms: Annotated[int, U63]
    """Minimum time since a message was leased."""
    limit: Annotated[int, integer(1, I31_MAX)]
    counts: bool
    """Whether the claim increments the delivery count."""


@request(56, "PURGE", last_optional=True)
class Purge(Request):
    """Remove messages from a queue. The response is a map with the number of removed `records`."""

    name: str
    before: Annotated[Sequence[tuple[int, int]], POSITIONS]
    """(partition, first offset to keep) pairs, so that a retry does not remove newer messages."""
    leased: bool
    """Whether to remove leased messages too."""
    topic_id: Annotated[int, U63] = 0
    """The expected queue id, which protects a queue recreated under the same name. 0 skips the check."""


@request(57, "REDRIVE", last_optional=True)
class Redrive(Request):
    """Move dead letters back to their source queues. The response lists each partition's progress."""

    name: str
    token: str
    """An idempotency token chosen by the client, so that a retry does not start another redrive."""
    target: str
    """The destination queue. If empty, each message returns to its source."""
    origin: str
    """Unless empty, move only the messages last dead-lettered by this queue."""
    limit: Annotated[int, U63]
    """Maximum messages to move, or 0 for all."""
    subscription: str = ""
    """Unless empty, move only the messages last dead-lettered by a shared subscription with this name."""


@request(58, "REDRIVES")
class Redrives(Request):
    """Get each partition's progress in moving messages out of a dead-letter queue, and optionally stop it."""

    name: str
    stop: bool


@request(180, "DIAGNOSE", read_only=True)
class Diagnose(Request):
    """List the reasons why a queue or topic is stuck. It needs no quorum."""

    name: str


@request(181, "OVERVIEW", read_only=True)
class Overview(Request):
    """Get a page of figures for queues, topics, subscriptions and groups. It needs no quorum."""

    kind: str
    offset: Annotated[int, U31]


@request(246, "CHANGE_IF")
class ChangeIf(Request):
    """Like CHANGE, but fail with `in_use` if another request has changed the attributes first."""

    name: str
    settings: dict[str, Any]
    topic_id: Annotated[int, U63]
    """The id in the description that the client has read."""
    attributes: Annotated[dict[str, Any], mapping(ATTRIBUTES_MAX)]
    """The attributes in that description."""


@request(247, "NAME_CLIENT", read_only=True)
class NameClient(Request):
    """Replace the display name that the client gave in HELLO."""

    client: str


@request(248, "CONSUMERS", read_only=True)
class Consumers(Request):
    """List the consumers with their clients' names and addresses, on the connections that the user may see."""

    name: str
    """A queue or topic. If empty, those of all are listed, without their `ids`."""
    subscription: str
    """The shared subscription's name if `name` is a topic, or empty for a queue."""
