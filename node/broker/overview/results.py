"""The results of `Broker.overview`. A figure is None if any part of it is unknown.

A `Stuck` is a reason why messages are not moving.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from msgspec import Struct

from node.broker.results import Stuck


class Subscription(Struct, frozen=True):
    name: str
    kind: str
    """"shared", "group" (native or Kafka, with members), "stream" (only committed offsets) or "redis"."""
    backlog: int | None
    """Unacknowledged or uncommitted records, including leased and delayed ones. Also called lag."""
    leased: int | None
    delayed: int | None
    consumers: int | None
    consumed: int | None
    """The number of records that have left the backlog in any way. Only a seek can lower it."""
    oldest_age_ms: int | None
    partition_backlogs: list[int | None]
    complete: bool
    """False if a partition did not report."""
    stuck: list[Stuck]
    dead_letters: int | None
    """Dead letters that have not reached their queue yet."""
    acked: int | None = None
    """Grows with acks and commits, not with purged, expired or dropped records. Each node has its own total."""


class Destination(Struct, frozen=True):
    """A queue or topic."""

    name: str
    kind: str
    partitions: int
    replicas: int
    records: int | None
    """The records that a topic retains, or a queue's backlog."""
    backlog: int | None
    """For a topic, the largest backlog of its subscriptions."""
    size_bytes: int | None
    leased: int | None
    delayed: int | None
    consumers: int | None
    published: int | None
    """All records ever stored. It comes from the offsets, so it survives restarts and leader changes."""
    consumed: int | None
    oldest_age_ms: int | None
    """The age of the oldest record in any backlog, or 0."""
    paused: bool
    unavailable_partitions: int
    under_replicated_partitions: int
    stuck: list[Stuck]
    subscriptions: list[Subscription]
    dead_letters: int | None
    """Dead letters that have not reached their queue yet. A queue's backlog excludes them."""
    is_dead_letter_queue: bool = False
    acked: int | None = None
    archived_bytes: int = 0


class GroupOffset(Struct, frozen=True):
    """A group's position in one partition. Without a commit, every retained record counts as lag."""

    topic: str
    partition: int
    committed: int | None
    end: int | None
    lag: int | None


class Group(Struct, frozen=True):
    """A native or Kafka consumer group. A name that has only committed offsets is in the state "Empty"."""

    name: str
    protocol: str
    state: str
    members: int
    topics: list[str]
    lag: int | None
    offsets: list[GroupOffset]
    stuck: list[Stuck] = []
    """Why its subscriptions are stuck, with one reason for each `Stuck.code`."""


class Traffic(NamedTuple):
    """What a leader has counted for the shared subscriptions of a partition, or the sum for several partitions."""

    leader: int
    """The leader of the first partition."""
    active_consumer: str | None
    """The id of the first partition's active consumer, or "". None unless the queue allows only one."""
    term: int
    """Changes with a leader. Only counts of the same term can be compared."""
    delivered: int
    redelivered: int
    acked: int
    attached: int
    """The consumers of a queue's first partition, not counting clients that only poll."""


class Overview(Struct, frozen=True):
    time_ms: int
    destinations: list[Destination]
    groups: list[Group]
    missing_nodes: list[int]
    """Nodes that are down, did not respond in time, or run a version without the overview."""
    groups_complete: bool
    """False if a coordinator did not report, so that groups and offset-based subscriptions may be missing."""
    traffic: dict[str, Traffic] = {}
    """For each destination whose partitions all reported it."""
    mismatched_groups: int = 0
    """The Raft groups whose replicas differ."""


class ConsumerInfo(Struct, frozen=True):
    """An attached consumer, or a session's receive requests to one source. Names include their namespace."""

    source: str
    subscription: str
    """Empty for a queue."""
    prefetch: int | None
    """None for receive requests."""
    ids: list[str]
    """The ids under which it holds leases: one for each partition, or for each receive request."""


class ConnectionInfo(Struct, frozen=True):
    """A client connection. `id` is unique for its node and protocol."""

    node: int
    id: int
    protocol: str
    user: str
    namespace: str
    address: str
    client_name: str
    connected_ms: int
    bytes_received: int
    consumers: list[ConsumerInfo]
    tls: bool | None = None
    state: str | None = None
    """"running", "closing", "throttled" by a quota or overload, or "blocked" while the broker reads nothing."""
    bytes_sent: int | None = None


class ClientConsumer(Struct, frozen=True):
    """A consumer and its client. The names are those of the session that asks."""

    source: str
    subscription: str
    client_name: str
    address: str
    ids: list[str]


class ConnectionDetails(Struct, frozen=True):
    """A client connection, with what only its gateway can interpret."""

    info: ConnectionInfo
    details: dict[str, Any]


def total(figures: Iterable[int | None]) -> int | None:
    """Return the sum, or None if any figure is unknown."""
    result = 0
    for figure in figures:
        if figure is None:
            return None
        result += figure
    return result


def largest(figures: Iterable[int | None]) -> int | None:
    """Return the maximum (0 if there are no figures), or None if any figure is unknown."""
    values = list(figures)
    if None in values:
        return None
    return max(filter(None, values), default=0)  # no None is left, but the type checker needs the filter


def stable_kind(kind: str) -> str:
    """Return a subscription's kind as users see it: a group is a stream subscription, with or without members."""
    return "stream" if kind == "group" else kind
