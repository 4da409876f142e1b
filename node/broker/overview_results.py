"""The results of `Broker.overview`."""

from __future__ import annotations

from dataclasses import dataclass

from node.broker.stuck import Stuck as Stuck


@dataclass(frozen=True, slots=True)
class Subscription:
    name: str
    kind: str
    """"shared", "group" (native or Kafka, with members), "stream" (only committed offsets) or "redis"."""
    backlog: int
    """Unacknowledged or uncommitted records, including leased and delayed ones. Also called lag."""
    leased: int
    delayed: int
    consumers: int
    consumed: int
    """Records that have left the backlog in any way. It grows except after a seek."""
    oldest_age_ms: int
    partition_backlogs: list[int]
    complete: bool
    """False if a partition did not report, so that the figures are too low."""
    stuck: list[Stuck]


@dataclass(frozen=True, slots=True)
class Destination:
    """A queue or topic. The figures leave out unavailable partitions."""

    name: str
    kind: str
    partitions: int
    replicas: int
    records: int
    """The records that a topic retains, or a queue's backlog."""
    backlog: int
    """For a topic, the largest backlog of its subscriptions."""
    size_bytes: int
    leased: int
    delayed: int
    consumers: int
    published: int
    """All records ever stored. It comes from the offsets, so it survives restarts and leader changes."""
    consumed: int
    oldest_age_ms: int
    """The age of the oldest record in any backlog, or 0."""
    paused: bool
    unavailable_partitions: int
    under_replicated_partitions: int
    stuck: list[Stuck]
    subscriptions: list[Subscription]


@dataclass(frozen=True, slots=True)
class Group:
    """A native or Kafka consumer group. A name that has only committed offsets is in the state "Empty"."""

    name: str
    protocol: str
    state: str
    members: int
    topics: list[str]
    lag: int


@dataclass(frozen=True, slots=True)
class Overview:
    time_ms: int
    destinations: list[Destination]
    groups: list[Group]
    missing_nodes: list[int]
    """Nodes that are down, did not respond in time, or run a version without the overview."""


@dataclass(frozen=True, slots=True)
class ConnectionInfo:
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
