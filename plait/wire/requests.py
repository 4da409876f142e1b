"""Core requests of the native protocol, version 1."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, fields
from functools import cache
from operator import attrgetter
from typing import Any, ClassVar

from plait.wire.dead_letters import ERROR_BYTES_MAX
from plait.wire.fields import (
    CORRELATION,
    I31_MAX,
    NAME,
    SETTINGS_MAX,
    U8_MAX,
    U31,
    U32_MAX,
    U63,
    Check,
    Layout,
    boolean,
    choice,
    integer,
    layout,
    locate_target,
    mapping,
    ranges,
    text,
    texts,
    tuples,
)
from plait.wire.kinds import (
    CANCEL,
    CHANGE,
    CHANGE_SETTINGS,
    COMMIT,
    COMMITTED,
    CONSUME,
    CREATE,
    DELETE,
    DELETE_GROUP,
    DESCRIBE,
    DESCRIBE_GROUP,
    END_POLL,
    FETCH,
    FLOW,
    GROUPS,
    HEARTBEAT,
    HELLO,
    JOIN,
    JOIN_TOPICS_MAX,
    LEAVE,
    LIST,
    LOCATE,
    MEMBER_COMMIT,
    NODE,
    PING,
    POSITIONS_MAX,
    PRODUCER,
    PUBLISH,
    RESIZE,
    SETTINGS,
    SETTLE,
    SETTLE_RANGES_MAX,
    STATUS,
    SUBSCRIPTIONS,
    VERSION_MAX,
    VERSION_MIN,
)

_NO_OPTIONAL_FIELD = object()


@dataclass(slots=True)
class Request:
    """Base class of requests. The response echoes `correlation`, which ranges from 1 to 2**32-1."""

    KIND: ClassVar[int] = 0
    OMIT_LAST_IF: ClassVar[Any] = _NO_OPTIONAL_FIELD
    """The last field is omitted when it has this value, so that older brokers can parse the request."""
    correlation: int

    def head(self) -> list[Any]:
        """Return the list that is encoded in the frame: [kind, correlation id, *fields]."""
        values = _values(type(self))(self)  # type: ignore[arg-type]  # a class can be hashed
        head = [self.KIND, *values] if type(values) is tuple else [self.KIND, values]
        return head if head[-1] != self.OMIT_LAST_IF else head[:-1]


@dataclass(slots=True)
class Hello(Request):
    """Open a connection, giving the client's protocol versions and namespace."""

    KIND = HELLO
    min_version: int = VERSION_MIN
    max_version: int = VERSION_MAX
    client: str = ""
    """The client's display name."""
    namespace: str = ""
    """The namespace that isolates this client's topics and queues, or empty for none."""
    options: dict[str, Any] = field(default_factory=dict)
    """Client capabilities, such as OPTION_LEADERS. The broker ignores unknown options."""


@dataclass(slots=True)
class Ping(Request):
    """Check that the broker responds."""

    KIND = PING


@dataclass(slots=True)
class Create(Request):
    """Create a topic or queue. Fails with `already_exists` only if the existing one differs."""

    KIND = CREATE
    kind: str
    """Either "topic" or "queue"."""
    name: str
    settings: dict[str, Any]


@dataclass(slots=True)
class Describe(Request):
    """Get the description of a topic or queue."""

    KIND = DESCRIBE
    OMIT_LAST_IF = False
    name: str
    known: bool = False
    """Use only locally known statistics, as LIST does, without waiting for other nodes. Requires FEATURE_ID."""


@dataclass(slots=True)
class Delete(Request):
    """Delete a topic or queue."""

    KIND = DELETE
    OMIT_LAST_IF = 0
    name: str
    topic_id: int = 0
    """The expected id from DESCRIBE, which protects a topic recreated under the same name. Use 0 to skip the
    check. Other values require FEATURE_ID.
    """


@dataclass(slots=True)
class ListNames(Request):
    """Describe all topics or all queues, or both if `kind` is empty."""

    KIND = LIST
    OMIT_LAST_IF = -1
    kind: str
    after_id: int = -1
    """Return only the next page of those with a higher id, or all if -1. Other values require FEATURE_PAGES."""


@dataclass(slots=True)
class ClusterStatus(Request):
    """Get each node's entry in the cluster metadata and its self-reported status."""

    KIND = STATUS


@dataclass(slots=True)
class Resize(Request):
    """Increase the partition count or change the replication factor of a topic or queue."""

    KIND = RESIZE
    name: str
    partitions: int
    """The new partition count, or 0 to leave it unchanged."""
    replicas: int
    """The new replication factor, or 0 to leave it unchanged."""


@dataclass(slots=True)
class Change(Request):
    """Atomically change the settings of a topic or queue."""

    KIND = CHANGE
    name: str
    settings: dict[str, Any]


@dataclass(slots=True)
class ChangeNode(Request):
    """Set a node to "active", "draining" (move its replicas away) or "leaving" (drain, then remove)."""

    KIND = NODE
    node_id: int
    state: str


@dataclass(slots=True)
class ClusterSettings(Request):
    KIND = SETTINGS


@dataclass(slots=True)
class ChangeClusterSettings(Request):
    """Atomically set or reset cluster settings."""

    KIND = CHANGE_SETTINGS
    values: dict[str, Any]
    reset: list[str]
    """The settings to reset to their defaults."""


@dataclass(slots=True)
class NewProducer(Request):
    """Allocate a producer id and epoch for idempotent publishing."""

    KIND = PRODUCER


@dataclass(slots=True)
class Publish(Request):
    """Store the record batch in the frame's payload."""

    KIND = PUBLISH
    OMIT_LAST_IF = -1
    name: str
    partition: int
    """The partition, or -1 to let the broker choose."""
    wait_ms: int = -1
    """Maximum wait under backpressure, or -1 for the broker's limit. Other values require FEATURE_WAIT."""


@dataclass(slots=True)
class Fetch(Request):
    """Read batches starting at an offset, waiting up to `wait_ms` for the first record."""

    KIND = FETCH
    OMIT_LAST_IF = False
    name: str
    partition: int
    offset: int
    max_bytes: int
    wait_ms: int
    nearest: bool = False
    """Allow the broker to read from its own replica even if that is a follower. Requires FEATURE_NEAREST."""


@dataclass(slots=True)
class Locate(Request):
    """Look up the offset of "start", "end", or the first record at or after a Unix time in milliseconds."""

    KIND = LOCATE
    name: str
    partition: int
    at: str | int


@dataclass(slots=True)
class Commit(Request):
    """Commit a stream subscription's offsets, as (partition, next offset to read) pairs."""

    KIND = COMMIT
    OMIT_LAST_IF = -1
    subscription: str
    name: str
    positions: Sequence[tuple[int, int]]
    sought: int = -1
    """Identifies the last offset reset (seek) that the reader saw, from POSITION. The commit is rejected after a
    newer seek. Use -1 to skip the check. Other values require FEATURE_SEEK.
    """


@dataclass(slots=True)
class Committed(Request):
    """Get a stream subscription's committed offsets."""

    KIND = COMMITTED
    subscription: str
    name: str


@dataclass(slots=True)
class Consume(Request):
    """Start a consumer. The client chooses a tag that is unique on its connection."""

    KIND = CONSUME
    OMIT_LAST_IF: ClassVar[Any] = {}
    tag: int
    name: str
    subscription: str
    """The shared subscription's name if `name` is a topic, or empty for a queue."""
    prefetch: int
    """Maximum unacknowledged records. With 0, the consumer receives only those it takes over with CLAIM."""
    lease_ms: int
    """The lease duration, or 0 for the queue's default."""
    options: dict[str, Any] = field(default_factory=dict)
    """Consumer options, such as `priority` and `exclusive`."""


@dataclass(slots=True)
class Settle(Request):
    """Ack, nack or reject messages, or extend their leases. Ranges are inclusive: (lease id, first, last)."""

    KIND = SETTLE
    OMIT_LAST_IF = ""
    tag: int
    partition: int
    action: str
    """One of "ack", "return" (nack), "release" (nack without counting the delivery), "reject" and "extend"."""
    span_ms: int
    """The redelivery delay for "return", or the lease duration from now for "extend"."""
    ranges: Sequence[tuple[int, int, int]]
    error: str = ""
    """For "reject", the text to record on the dead letters. Requires FEATURE_ERROR."""


@dataclass(slots=True)
class EndPoll(Request):
    """Fail a waiting long poll with `closed`, if it still waits. Requires FEATURE_END_POLL."""

    KIND = END_POLL
    poll: int
    """The long poll's correlation id."""


@dataclass(slots=True)
class Flow(Request):
    """Pause or resume delivery to a consumer. Requires FEATURE_FLOW."""

    KIND = FLOW
    tag: int
    throttled: bool


@dataclass(slots=True)
class Cancel(Request):
    """Stop a consumer and requeue its leased messages."""

    KIND = CANCEL
    OMIT_LAST_IF = None
    tag: int
    seen: Sequence[tuple[int, int, int]] | None = None
    """(partition, lease id, offset) of the last record the application saw in each partition, or None if unknown.
    Records delivered after it are requeued without raising their delivery count.
    """


@dataclass(slots=True)
class Subscriptions(Request):
    """List the subscriptions of a topic or queue, with their lag or backlog."""

    KIND = SUBSCRIPTIONS
    name: str


@dataclass(slots=True)
class Join(Request):
    """Join or rejoin a subscription's consumer group."""

    KIND = JOIN
    subscription: str
    member: str
    """A member id generated by the client."""
    client: str
    """The client's display name."""
    topics: Sequence[str]
    session_ms: int
    """The session timeout."""


@dataclass(slots=True)
class Heartbeat(Request):
    """Renew a group member's session and get its assignment, waiting up to `wait_ms` for a change."""

    KIND = HEARTBEAT
    subscription: str
    member: str
    acknowledged: int
    """The latest generation whose revoked partitions the member has released."""
    known: int
    """The latest generation the member has received."""
    wait_ms: int


@dataclass(slots=True)
class Leave(Request):
    """Leave a consumer group."""

    KIND = LEAVE
    subscription: str
    member: str


@dataclass(slots=True)
class MemberCommit(Request):
    """Commit offsets, provided that the member has owned the partitions since `generation`."""

    KIND = MEMBER_COMMIT
    OMIT_LAST_IF = -1
    subscription: str
    member: str
    generation: int
    name: str
    positions: Sequence[tuple[int, int]]
    sought: int = -1
    """Identifies the last offset reset (seek) the reader saw. A newer one fails the commit; -1 skips the check."""


@dataclass(slots=True)
class Groups(Request):
    """List the consumer groups that have members."""

    KIND = GROUPS


@dataclass(slots=True)
class DescribeGroup(Request):
    KIND = DESCRIBE_GROUP
    subscription: str


@dataclass(slots=True)
class DeleteGroup(Request):
    KIND = DELETE_GROUP
    name: str


@cache
def _values(kind: type[Request]) -> Callable[[Request], Any]:
    """Build a getter for a request's fields. It returns a tuple, or the bare value if there is only one field."""
    return attrgetter(*(each.name for each in fields(kind)))


def request(name: str, kind: type[Request], *checks: Check) -> Layout[Any]:
    """Build a request's schema. `checks` validate the fields after the correlation id."""
    return layout(name, kind, CORRELATION, *checks, optional=int(kind.OMIT_LAST_IF is not _NO_OPTIONAL_FIELD))


TAG = integer(0, U32_MAX)
POSITIONS = tuples("partition offset", POSITIONS_MAX)
LEASED = ranges("lease_id first_offset last_offset", SETTLE_RANGES_MAX)

LAYOUTS: tuple[Layout[Any], ...] = (
    request("HELLO", Hello, integer(0, U8_MAX), integer(0, U8_MAX), NAME, NAME, mapping()),
    request("PING", Ping),
    request("CREATE", Create, choice("topic", "queue"), NAME, mapping()),
    request("DESCRIBE", Describe, NAME, boolean),
    request("DELETE", Delete, NAME, U63),
    request("LIST", ListNames, choice("topic", "queue", ""), U63),
    request("STATUS", ClusterStatus),
    request("RESIZE", Resize, NAME, U31, U31),
    request("CHANGE", Change, NAME, mapping()),
    request("NODE", ChangeNode, integer(1, I31_MAX), choice("active", "draining", "leaving")),
    request("SETTINGS", ClusterSettings),
    request("CHANGE_SETTINGS", ChangeClusterSettings, mapping(), texts(SETTINGS_MAX)),
    request("PRODUCER", NewProducer),
    request("PUBLISH", Publish, NAME, integer(-1, I31_MAX), U31),
    request("FETCH", Fetch, NAME, U31, U63, U31, U31, boolean),
    request("LOCATE", Locate, NAME, U31, locate_target),
    request("COMMIT", Commit, NAME, NAME, POSITIONS, U63),
    request("COMMITTED", Committed, NAME, NAME),
    request("CONSUME", Consume, TAG, NAME, NAME, U31, U31, mapping()),
    request(
        "SETTLE",
        Settle,
        TAG,
        U31,
        choice("ack", "return", "extend", "reject", "release"),
        U31,
        LEASED,
        text(ERROR_BYTES_MAX),
    ),
    request("END_POLL", EndPoll, CORRELATION),
    request("FLOW", Flow, TAG, boolean),
    request("CANCEL", Cancel, TAG, tuples("partition lease_id offset", POSITIONS_MAX)),
    request("SUBSCRIPTIONS", Subscriptions, NAME),
    request("JOIN", Join, NAME, NAME, NAME, texts(JOIN_TOPICS_MAX), U31),
    request("HEARTBEAT", Heartbeat, NAME, NAME, U63, U63, U31),
    request("LEAVE", Leave, NAME, NAME),
    request("MEMBER_COMMIT", MemberCommit, NAME, NAME, U63, NAME, POSITIONS, U63),
    request("GROUPS", Groups),
    request("DESCRIBE_GROUP", DescribeGroup, NAME),
    request("DELETE_GROUP", DeleteGroup, NAME),
)
