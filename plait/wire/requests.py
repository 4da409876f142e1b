"""What a client says to the broker (native protocol, version 1): one class a request."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, fields
from functools import cache
from operator import attrgetter
from typing import Any, ClassVar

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
    mapping,
    place,
    ranges,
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
    DESCRIBE,
    DESCRIBE_GROUP,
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

_ALL_IS_SAID = object()


@dataclass(slots=True)
class Request:
    """Base of all of them. `correlation` (1 to 2**32-1) comes back in the answer."""

    KIND: ClassVar[int] = 0
    UNSAID: ClassVar[Any] = _ALL_IS_SAID
    """What the last field is when it is left out, so that brokers that do not know it understand the rest."""
    correlation: int

    def head(self) -> list[Any]:
        """The head to send."""
        values = _values(type(self))(self)  # type: ignore[arg-type]  # a class can be hashed
        head = [self.KIND, *values] if type(values) is tuple else [self.KIND, values]
        return head if head[-1] != self.UNSAID else head[:-1]


@dataclass(slots=True)
class Hello(Request):
    """Opens a connection: the protocol versions that the client speaks, and the namespace that it lives in."""

    KIND = HELLO
    min_version: int = VERSION_MIN
    max_version: int = VERSION_MAX
    client: str = ""
    """The client's name, for people."""
    namespace: str = ""
    """"" for none."""
    options: dict[str, Any] = field(default_factory=dict)
    """OPTION_LEADERS. What a broker does not know, it leaves aside."""


@dataclass(slots=True)
class Ping(Request):
    """Asks for an OK."""

    KIND = PING


@dataclass(slots=True)
class Create(Request):
    """Makes a topic or queue. The same settings again are fine; others are `already_exists`."""

    KIND = CREATE
    kind: str
    """"topic" or "queue"."""
    name: str
    settings: dict[str, Any]


@dataclass(slots=True)
class Describe(Request):
    """Asks for the description of a topic or queue."""

    KIND = DESCRIBE
    UNSAID = False
    name: str
    known: bool = False
    """With the figures that the broker itself knows, as in LIST: it asks nobody else, who may not answer. Only for
    brokers that name FEATURE_ID; left out when false, so that others understand the rest."""


@dataclass(slots=True)
class Delete(Request):
    """Deletes a topic or queue."""

    KIND = DELETE
    UNSAID = 0
    name: str
    topic_id: int = 0
    """Only the one with this id (see DESCRIBE), not one that was made later under the same name; 0: whichever has
    the name. Only for brokers that name FEATURE_ID; left out when 0, so that others understand the rest."""


@dataclass(slots=True)
class ListNames(Request):
    """Asks for the descriptions of all topics, all queues, or (kind "") both."""

    KIND = LIST
    kind: str


@dataclass(slots=True)
class ClusterStatus(Request):
    """Asks how the cluster's nodes are: each as this one's catalogue knows it, and as it says of itself."""

    KIND = STATUS


@dataclass(slots=True)
class Resize(Request):
    """Gives a topic or queue more partitions, or another number of replicas."""

    KIND = RESIZE
    name: str
    partitions: int
    """0: as many as it has."""
    replicas: int
    """0: as it has."""


@dataclass(slots=True)
class Change(Request):
    """Gives settings of a topic or queue other values while it serves: all of them, or nothing."""

    KIND = CHANGE
    name: str
    settings: dict[str, Any]


@dataclass(slots=True)
class ChangeNode(Request):
    """Has a node serve ("active"), hand over what it has ("draining"), or do that and go for good ("leaving")."""

    KIND = NODE
    node_id: int
    state: str


@dataclass(slots=True)
class ClusterSettings(Request):
    """Asks for the settings of the whole cluster."""

    KIND = SETTINGS


@dataclass(slots=True)
class ChangeClusterSettings(Request):
    """Gives settings of the whole cluster other values, or their defaults again: all of it, or nothing."""

    KIND = CHANGE_SETTINGS
    values: dict[str, Any]
    reset: list[str]
    """Those that are to have their defaults again."""


@dataclass(slots=True)
class NewProducer(Request):
    """Asks for a producer id and epoch, with which publishes are idempotent."""

    KIND = PRODUCER


@dataclass(slots=True)
class Publish(Request):
    """Stores one record batch, which is the frame's payload."""

    KIND = PUBLISH
    UNSAID = -1
    name: str
    partition: int
    """-1: the broker chooses."""
    wait_ms: int = -1
    """How long it may wait for room before it is refused; -1: as long as the broker lets it. Only for brokers that
    name FEATURE_WAIT; left out when -1, so that others understand the rest."""


@dataclass(slots=True)
class Fetch(Request):
    """Reads batches from an offset on; waits up to `wait_ms` for a first record."""

    KIND = FETCH
    UNSAID = False
    name: str
    partition: int
    offset: int
    max_bytes: int
    wait_ms: int
    nearest: bool = False
    """Whatever replica the broker itself has may answer. Only for brokers that name FEATURE_NEAREST; left out
    when false, so that others understand the rest."""


@dataclass(slots=True)
class Locate(Request):
    """Asks for the offset at "start", at "end", or of the first record at or behind a time (ms since 1970)."""

    KIND = LOCATE
    name: str
    partition: int
    at: str | int


@dataclass(slots=True)
class Commit(Request):
    """Stores positions of a stream subscription: (partition, offset of the next record to read)."""

    KIND = COMMIT
    UNSAID = -1
    subscription: str
    name: str
    positions: Sequence[tuple[int, int]]
    sought: int = -1
    """The last seek that the reader has heard of (POSITION): refused if there was another one. Only for brokers
    that name FEATURE_SEEK; left out when -1, so that others understand the rest."""


@dataclass(slots=True)
class Committed(Request):
    """Asks for a stream subscription's positions."""

    KIND = COMMITTED
    subscription: str
    name: str


@dataclass(slots=True)
class Consume(Request):
    """Starts deliveries under a tag of the client's choice, unique on its connection."""

    KIND = CONSUME
    UNSAID: ClassVar[Any] = {}
    tag: int
    name: str
    subscription: str
    """"" for a queue."""
    prefetch: int
    """Records that may be out unsettled; 0: nothing comes but what it claims."""
    lease_ms: int
    """0: the queue's default."""
    options: dict[str, Any] = field(default_factory=dict)
    """`priority`, `exclusive`; left out when there are none, so that older brokers understand the rest."""


@dataclass(slots=True)
class Settle(Request):
    """Settles leases, or extends them; a range is (lease id, first offset, last offset), both included."""

    KIND = SETTLE
    tag: int
    partition: int
    action: str
    """"ack", "return", "release", "reject" or "extend"."""
    span_ms: int
    """Of a return its delay, of an extension how long the lease is from now."""
    ranges: Sequence[tuple[int, int, int]]


@dataclass(slots=True)
class Flow(Request):
    """Stops or resumes new leases to a consumer. Only for brokers that name FEATURE_FLOW."""

    KIND = FLOW
    tag: int
    throttled: bool


@dataclass(slots=True)
class Cancel(Request):
    """Ends the deliveries of a tag; its leases are returned."""

    KIND = CANCEL
    UNSAID = None
    tag: int
    seen: Sequence[tuple[int, int, int]] | None = None
    """(partition, lease id, offset) of the last record that the program saw in each partition; later deliveries
    are not counted. None: unknown."""


@dataclass(slots=True)
class Subscriptions(Request):
    """Asks for a topic's or queue's subscriptions, with their lag or backlog."""

    KIND = SUBSCRIPTIONS
    name: str


@dataclass(slots=True)
class Join(Request):
    """Comes into the consumer group of a subscription, or comes again."""

    KIND = JOIN
    subscription: str
    member: str
    """An id that the client has drawn."""
    client: str
    """The client's name, for people."""
    topics: Sequence[str]
    session_ms: int
    """How long the member may be silent."""


@dataclass(slots=True)
class Heartbeat(Request):
    """Keeps a member's session, and asks what it may read; waits up to `wait_ms` for something new."""

    KIND = HEARTBEAT
    subscription: str
    member: str
    acknowledged: int
    """The last generation to whose partitions the member has confined itself."""
    known: int
    """The last generation that it was told."""
    wait_ms: int


@dataclass(slots=True)
class Leave(Request):
    """Goes from a consumer group."""

    KIND = LEAVE
    subscription: str
    member: str


@dataclass(slots=True)
class MemberCommit(Request):
    """Stores positions of a member, which count if it holds those partitions since that generation."""

    KIND = MEMBER_COMMIT
    UNSAID = -1
    subscription: str
    member: str
    generation: int
    name: str
    positions: Sequence[tuple[int, int]]
    sought: int = -1
    """As in COMMIT."""


@dataclass(slots=True)
class Groups(Request):
    """Asks for the consumer groups that have members."""

    KIND = GROUPS


@dataclass(slots=True)
class DescribeGroup(Request):
    """Asks for the description of a consumer group."""

    KIND = DESCRIBE_GROUP
    subscription: str


@cache
def _values(kind: type[Request]) -> Callable[[Request], Any]:
    """Takes the fields out of a request of that class: a tuple, or the value if there is but one."""
    return attrgetter(*(each.name for each in fields(kind)))


def request(word: str, kind: type[Request], *checks: Check) -> Layout[Any]:
    """What the fields of a request may be, behind the correlation that each has."""
    return layout(word, kind, CORRELATION, *checks, optional=int(kind.UNSAID is not _ALL_IS_SAID))


TAG = integer(0, U32_MAX)
POSITIONS = tuples("partition offset", POSITIONS_MAX)
LEASED = ranges("lease_id first_offset last_offset", SETTLE_RANGES_MAX)

LAYOUTS: tuple[Layout[Any], ...] = (
    request("HELLO", Hello, integer(0, U8_MAX), integer(0, U8_MAX), NAME, NAME, mapping()),
    request("PING", Ping),
    request("CREATE", Create, choice("topic", "queue"), NAME, mapping()),
    request("DESCRIBE", Describe, NAME, boolean),
    request("DELETE", Delete, NAME, U63),
    request("LIST", ListNames, choice("topic", "queue", "")),
    request("STATUS", ClusterStatus),
    request("RESIZE", Resize, NAME, U31, U31),
    request("CHANGE", Change, NAME, mapping()),
    request("NODE", ChangeNode, integer(1, I31_MAX), choice("active", "draining", "leaving")),
    request("SETTINGS", ClusterSettings),
    request("CHANGE_SETTINGS", ChangeClusterSettings, mapping(), texts(SETTINGS_MAX)),
    request("PRODUCER", NewProducer),
    request("PUBLISH", Publish, NAME, integer(-1, I31_MAX), U31),
    request("FETCH", Fetch, NAME, U31, U63, U31, U31, boolean),
    request("LOCATE", Locate, NAME, U31, place),
    request("COMMIT", Commit, NAME, NAME, POSITIONS, U63),
    request("COMMITTED", Committed, NAME, NAME),
    request("CONSUME", Consume, TAG, NAME, NAME, U31, U31, mapping()),
    request("SETTLE", Settle, TAG, U31, choice("ack", "return", "extend", "reject", "release"), U31, LEASED),
    request("FLOW", Flow, TAG, boolean),
    request("CANCEL", Cancel, TAG, tuples("partition lease_id offset", POSITIONS_MAX)),
    request("SUBSCRIPTIONS", Subscriptions, NAME),
    request("JOIN", Join, NAME, NAME, NAME, texts(JOIN_TOPICS_MAX), U31),
    request("HEARTBEAT", Heartbeat, NAME, NAME, U63, U63, U31),
    request("LEAVE", Leave, NAME, NAME),
    request("MEMBER_COMMIT", MemberCommit, NAME, NAME, U63, NAME, POSITIONS, U63),
    request("GROUPS", Groups),
    request("DESCRIBE_GROUP", DescribeGroup, NAME),
)
"""What each field of these may be."""
