"""Core requests of the native protocol, version 1.

`@request` gives a request's wire number and name. A field's annotation has the check for its value, such as U63
for an unsigned 63-bit integer. With `last_optional`, the last field is not sent if it has its default. That
default is therefore never checked, which is why an unsigned field can default to -1.
"""

from collections.abc import Sequence
from typing import Annotated, Any

from msgspec import field

from plait.wire.headers.dead_letters import ERROR_BYTES_MAX
from plait.wire.native.declaration import Request, request
from plait.wire.native.features import (
    JOIN_TOPICS_MAX,
    POSITIONS_MAX,
    SETTLE_RANGES_MAX,
    VERSION_MAX,
    VERSION_MIN,
)
from plait.wire.native.fields import (
    CORRELATION,
    I31_MAX,
    SETTINGS_MAX,
    U8_MAX,
    U31,
    U32_MAX,
    U63,
    choice,
    integer,
    locate_target,
    positions,
    ranges,
    text,
    texts,
    tuples,
)

TAG = integer(0, U32_MAX)
POSITIONS = positions(POSITIONS_MAX)
_SEEN = tuples("partition lease_id offset", POSITIONS_MAX)
_ACTIONS = ("ack", "return", "extend", "reject", "release")
ACTION = choice(*_ACTIONS)
LEASED = ranges("lease_id first_offset last_offset", SETTLE_RANGES_MAX)


@request(1, "HELLO")
class Hello(Request):
    """Open a connection, giving the client's protocol versions and namespace."""

    min_version: Annotated[int, integer(0, U8_MAX)] = VERSION_MIN
    max_version: Annotated[int, integer(0, U8_MAX)] = VERSION_MAX
    client: str = ""
    """The client's display name."""
    namespace: str = ""
    """The namespace that isolates this client's topics and queues, or empty for none."""
    options: dict[str, Any] = field(default_factory=dict)
    """Client capabilities, such as OPTION_LEADERS. The broker ignores unknown options."""


@request(5, "PING", read_only=True)
class Ping(Request):
    """Check that the broker responds."""


@request(10, "CREATE")
class Create(Request):
    """Create a topic or queue. Fails with `already_exists` only if the existing one differs."""

    kind: Annotated[str, choice("topic", "queue")]
    """Either "topic" or "queue"."""
    name: str
    settings: dict[str, Any]


@request(11, "DESCRIBE", read_only=True, last_optional=True)
class Describe(Request):
    """Get the description of a topic or queue."""

    name: str
    known: bool = False
    """Use only locally known statistics, as LIST does, without waiting for other nodes."""


@request(19, "DESCRIBE_AVAILABLE", read_only=True)
class DescribeAvailable(Request):
    """Like DESCRIBE, but a partition without a leader has a `failure` instead of failing the request."""

    name: str


@request(12, "DELETE", last_optional=True)
class Delete(Request):
    """Delete a topic or queue."""

    name: str
    topic_id: Annotated[int, U63] = 0
    """The expected id from DESCRIBE, which protects a topic recreated under the same name. Use 0 to skip the
    check.
    """


@request(13, "LIST", read_only=True, last_optional=True)
class ListNames(Request):
    """Describe all topics or all queues, or both if `kind` is empty."""

    kind: Annotated[str, choice("topic", "queue", "")]
    after_id: Annotated[int, U63] = -1
    """Return only the next page of those with a higher id, or all if -1."""


@request(14, "STATUS", read_only=True)
class ClusterStatus(Request):
    """Get each node's entry in the cluster metadata and its self-reported status."""


@request(15, "RESIZE")
class Resize(Request):
    """Increase the partition count or change the replication factor of a topic or queue."""

    name: str
    partitions: Annotated[int, U31]
    """The new partition count, or 0 to leave it unchanged."""
    replicas: Annotated[int, U31]
    """The new replication factor, or 0 to leave it unchanged."""


@request(60, "CHANGE")
class Change(Request):
    """Atomically change the settings of a topic or queue."""

    name: str
    settings: dict[str, Any]


@request(16, "NODE")
class ChangeNode(Request):
    """Set a node to "active", "draining" (move its replicas away) or "leaving" (drain, then remove)."""

    node_id: Annotated[int, integer(1, I31_MAX)]
    state: Annotated[str, choice("active", "draining", "leaving")]


@request(243, "COMPARE")
class Compare(Request):
    """Start a comparison of all replicas. The response has its progress, and a number for COMPARISON."""

    keep: dict[str, Any]
    """Maps partitions whose replicas differ to the node from whose replica the others are rebuilt."""


@request(244, "COMPARISON", read_only=True)
class ComparisonProgress(Request):
    """Report the progress of the comparison that COMPARE has started."""

    number: Annotated[int, integer(1, I31_MAX)]


@request(17, "SETTINGS", read_only=True)
class ClusterSettings(Request):
    """List the cluster settings."""


@request(18, "CHANGE_SETTINGS")
class ChangeClusterSettings(Request):
    """Atomically set or reset cluster settings."""

    values: dict[str, Any]
    reset: Annotated[list[str], texts(SETTINGS_MAX)]
    """The settings to reset to their defaults."""


@request(20, "PRODUCER", read_only=True)
class NewProducer(Request):
    """Allocate a producer id and epoch for idempotent publishing."""


@request(21, "PUBLISH", has_payload=True, last_optional=True)
class Publish(Request):
    """Store the record batch in the frame's payload."""

    name: str
    partition: Annotated[int, integer(-1, I31_MAX)]
    """The partition, or -1 to let the broker choose."""
    wait_ms: Annotated[int, U31] = -1
    """Maximum wait under backpressure, or -1 for the broker's limit."""


@request(22, "FETCH", read_only=True, long_poll=True, last_optional=True)
class Fetch(Request):
    """Read batches starting at an offset, waiting up to `wait_ms` for the first record."""

    name: str
    partition: Annotated[int, U31]
    offset: Annotated[int, U63]
    max_bytes: Annotated[int, U31]
    wait_ms: Annotated[int, U31]
    nearest: bool = False
    """Allow the broker to read from its own replica even if that is a follower."""


@request(23, "LOCATE", read_only=True)
class Locate(Request):
    """Look up the offset of "start", "end", or the first record at or after a Unix time in milliseconds."""

    name: str
    partition: Annotated[int, U31]
    at: Annotated[str | int, locate_target]


@request(245, "LAG", read_only=True)
class Lag(Request):
    """Count the records that a reader has yet to get from `offset` on."""

    name: str
    partition: Annotated[int, U31]
    offset: Annotated[int, U63]


@request(24, "COMMIT", last_optional=True)
class Commit(Request):
    """Commit a stream subscription's offsets, as (partition, next offset to read) pairs."""

    subscription: str
    name: str
    positions: Annotated[Sequence[tuple[int, int]], POSITIONS]
    sought: Annotated[int, U63] = -1
    """Identifies the last offset reset (seek) that the reader saw, from POSITION. The commit is rejected after a
    newer seek. Use -1 to skip the check.
    """


@request(25, "COMMITTED", read_only=True)
class Committed(Request):
    """Get a stream subscription's committed offsets."""

    subscription: str
    name: str


@request(30, "CONSUME", last_optional=True)
class Consume(Request):
    """Start a consumer. The client chooses a tag that is unique on its connection."""

    tag: Annotated[int, TAG]
    name: str
    subscription: str
    """The shared subscription's name if `name` is a topic, or empty for a queue."""
    prefetch: Annotated[int, U31]
    """Maximum unacknowledged records. With 0, the consumer receives only those it takes over with CLAIM."""
    lease_ms: Annotated[int, U31]
    """The lease duration, or 0 for the queue's default."""
    options: dict[str, Any] = field(default_factory=dict)
    """Consumer options, such as `priority` and `exclusive`."""


@request(32, "SETTLE", last_optional=True)
class Settle(Request):
    """Ack, nack or reject messages, or extend their leases. Ranges are inclusive: (lease id, first, last)."""

    tag: Annotated[int, TAG]
    partition: Annotated[int, U31]
    action: Annotated[str, choice(*_ACTIONS, "renew", "progress", "alone", "not_alone")]
    """One of "ack", "return" (nack), "release" (nack without counting the delivery), "reject" and "extend".

    "renew" is an "extend" whose response may also list cancelled messages. "progress" reports on a running job.
    "alone" says that the client is processing no other message, and "not_alone" takes that back.
    """
    span_ms: Annotated[int, U31]
    """The redelivery delay for "return" and "release", or the lease duration from now for "extend"."""
    ranges: Annotated[Sequence[tuple[int, int, int]], LEASED]
    error: Annotated[str, text(ERROR_BYTES_MAX)] = ""
    """For "reject", the text to record on the dead letters. For "progress", the report, as JSON."""


@request(37, "END_POLL")
class EndPoll(Request):
    """Fail a waiting long poll with `closed`, if it still waits."""

    poll: Annotated[int, CORRELATION]
    """The long poll's correlation id."""


@request(36, "FLOW")
class Flow(Request):
    """Pause or resume delivery to a consumer."""

    tag: Annotated[int, TAG]
    throttled: bool


@request(249, "CHANGE_PREFETCH")
class ChangePrefetch(Request):
    """Replace the `prefetch` of a consumer's CONSUME. A lower one takes no lease back."""

    tag: Annotated[int, TAG]
    prefetch: Annotated[int, U31]


@request(33, "CANCEL", last_optional=True)
class Cancel(Request):
    """Stop a consumer and requeue its leased messages."""

    tag: Annotated[int, TAG]
    seen: Annotated[Sequence[tuple[int, int, int]] | None, _SEEN] = None
    """(partition, lease id, offset) of the last record the application saw in each partition, or None if unknown.
    Records delivered after it are requeued without raising their delivery count.
    """


@request(38, "KEEP_LEASES")
class KeepLeases(Request):
    """Like CANCEL, but the messages up to `seen` stay leased until they are settled, adopted or time out."""

    tag: Annotated[int, TAG]
    seen: Annotated[Sequence[tuple[int, int, int]], _SEEN]


@request(39, "ADOPT_LEASES")
class AdoptLeases(Request):
    """Give a consumer the leases that were kept. They then count against its prefetch, and end with it."""

    tag: Annotated[int, TAG]
    partition: Annotated[int, U31]
    ranges: Annotated[Sequence[tuple[int, int, int]], LEASED]


@request(35, "SUBSCRIPTIONS", read_only=True)
class Subscriptions(Request):
    """List the subscriptions of a topic or queue, with their lag or backlog."""

    name: str


@request(26, "SUBSCRIPTIONS_AVAILABLE", read_only=True)
class SubscriptionsAvailable(Request):
    """Like SUBSCRIPTIONS, but the figures leave out the partitions that have no leader."""

    name: str


@request(40, "JOIN")
class Join(Request):
    """Join or rejoin a subscription's consumer group."""

    subscription: str
    member: str
    """A member id generated by the client."""
    client: str
    """The client's display name."""
    topics: Annotated[Sequence[str], texts(JOIN_TOPICS_MAX)]
    session_ms: Annotated[int, U31]
    """The session timeout."""


@request(41, "HEARTBEAT", read_only=True, long_poll=True)
class Heartbeat(Request):
    """Renew a group member's session and get its assignment, waiting up to `wait_ms` for a change."""

    subscription: str
    member: str
    acknowledged: Annotated[int, U63]
    """The latest generation whose revoked partitions the member has released."""
    known: Annotated[int, U63]
    """The latest generation the member has received."""
    wait_ms: Annotated[int, U31]


@request(42, "LEAVE")
class Leave(Request):
    """Leave a consumer group."""

    subscription: str
    member: str


@request(43, "MEMBER_COMMIT", last_optional=True)
class MemberCommit(Request):
    """Commit offsets, provided that the member has owned the partitions since `generation`."""

    subscription: str
    member: str
    generation: Annotated[int, U63]
    name: str
    positions: Annotated[Sequence[tuple[int, int]], POSITIONS]
    sought: Annotated[int, U63] = -1
    """Identifies the last offset reset (seek) the reader saw. A newer one fails the commit; -1 skips the check."""


@request(44, "GROUPS", read_only=True)
class Groups(Request):
    """List the consumer groups that have members."""


@request(45, "DESCRIBE_GROUP", read_only=True)
class DescribeGroup(Request):
    subscription: str


@request(164, "DELETE_GROUP")
class DeleteGroup(Request):
    name: str
