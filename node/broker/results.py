"""Typed results of the broker facade.

The native protocol sends each result as a map, so field names and field order are part of the wire format.
A field that does not apply is UNSET, which is falsy and is omitted from the map.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec import UNSET, Struct, UnsetType

from node.advice import Advice
from node.comparison.results import ComparisonStatus
from node.monitoring.setup import SetupProblem
from node.raft_groups.leader_moves import LeaderMove
from node.state.redrive import TaskRecord
from plait.wire.mirror.registry import MirrorStatus


class Stuck(Struct, frozen=True):
    """One reason why messages are not moving. `code` is stable; the sentences may change."""

    code: str
    message: str
    advice: str
    severity: str = "warning"
    """It is "info" if the messages wait because of a setting or delivery option."""


class PartitionInfo(Struct, frozen=True):
    """Stats of one partition of a topic or queue."""

    partition: int
    start: int
    end: int
    backlog_records: int
    backlog_bytes: int
    leased: int
    consumers: int
    leader: int
    replicas: list[int]
    caught_up: list[int]
    """The nodes with in-sync replicas. Only a leader reports them."""
    failure: str
    """Why the partition or the reporting replica is out of service, or ""."""
    subscriptions: dict[str, list[int]] | UnsetType = UNSET
    """Maps each shared subscription to [lowest unsettled offset, records lost to retention]."""
    subscription_dead_letters: dict[str, int] | UnsetType = UNSET
    """Maps each subscription to the number of dead letters that have yet to reach its dead-letter queue."""
    dead_letters: int | UnsetType = UNSET
    """The number of a queue's dead letters that have yet to reach its dead-letter queue."""
    dead_letters_problem: str | UnsetType = UNSET
    """The error that keeps them from being moved, or ""."""
    discarded: dict[str, int] | UnsetType = UNSET
    subscription_discarded: dict[str, dict[str, int]] | UnsetType = UNSET
    local_start: int | UnsetType = UNSET
    """With tiered storage: the first offset on local disk. Earlier records are read from the archive."""
    local_bytes: int | UnsetType = UNSET
    archived_bytes: int | UnsetType = UNSET


class TenantInfo(Struct, frozen=True):
    """One of the busiest tenants of a fair queue or subscription. The counts are estimates."""

    tenant: str | None
    """Empty for the messages without a tenant, and None for those whose tenants have not been read yet."""
    ready: int
    leased: int


class TopicInfo(Struct, frozen=True):
    """A topic or queue with its settings and partitions."""

    name: str
    kind: str
    id: int
    partitions: int
    settings: dict[str, Any]
    partitions_detail: list[PartitionInfo]
    discarded: dict[str, int] | UnsetType = UNSET
    dead_letter_missing: bool | UnsetType = UNSET
    stuck: list[Stuck] | UnsetType = UNSET
    warnings: list[str] | UnsetType = UNSET
    """About the replication factor, `leader_rack`, or the partitions that a change has not reached."""
    homes: list[int] | UnsetType = UNSET
    """For each partition, its home: the host near its clients, or 0 if it has none."""
    policy: str | UnsetType = UNSET
    operator_policy: str | UnsetType = UNSET
    setting_sources: dict[str, str] | UnsetType = UNSET
    """For each setting that comes from a policy, which policy that is."""
    declared_settings: dict[str, Any] | UnsetType = UNSET
    """The values that those settings have without policies."""
    unavailable: list[int] | UnsetType = UNSET
    """Partitions that keyless publishes should avoid."""
    time_ms: int | UnsetType = UNSET
    """The node's time. A reader that starts at the end reads the `unavailable` partitions from this time on."""
    tenants: list[TenantInfo] | UnsetType = UNSET


class SubscriptionInfo(Struct, frozen=True):
    """A stream subscription or Redis group with its lag, or a shared subscription with its backlog."""

    subscription: str
    kind: str
    lag_records: int | UnsetType = UNSET
    backlog_records: int | UnsetType = UNSET
    leased: int | UnsetType = UNSET
    consumers: int | UnsetType = UNSET
    positions: list[list[int]] | UnsetType = UNSET
    """[partition, offset] pairs: the committed offsets, or a shared subscription's lowest unsettled ones."""
    trimmed_records: int | UnsetType = UNSET
    """The records that retention removed before the subscription had consumed them."""
    discarded: dict[str, int] | UnsetType = UNSET
    durable: bool | UnsetType = UNSET
    settings: dict[str, Any] | UnsetType = UNSET
    dead_letter_missing: bool | UnsetType = UNSET
    failure: str | UnsetType = UNSET
    unavailable: list[int] | UnsetType = UNSET
    stuck: list[Stuck] | UnsetType = UNSET
    tenants: list[TenantInfo] | UnsetType = UNSET


class SettingInfo(Struct, frozen=True):
    """A cluster-wide setting. `over` is short for "overridden by": it names what takes precedence, if anything."""

    name: str
    value: Any
    default: Any
    changed: bool
    unit: str
    description: str
    over: str


class ReplicaLag(Struct, frozen=True):
    """A follower that has not caught up with its leader."""

    partition: str
    node: int
    lag_entries: int
    state: str | UnsetType = UNSET
    """Either "behind" or "unreachable". An unreachable follower may lack no entry yet."""


class ShardStatus(Struct, frozen=True):
    node: int
    shard: int
    leads: int | UnsetType = UNSET
    """Set only if the shard responded."""
    leaving: bool | UnsetType = UNSET
    """Set while the host gives up this shard."""


class NodeStatus(Struct, frozen=True):
    """One host, with the totals of its shards. The optional fields are set only if it responded (`heard`)."""

    node: int
    name: str
    native: str
    """The address for Plait's own clients. Other nodes connect to `peer`."""
    peer: str
    rack: str
    state: str
    incarnation: int
    """Counts the node's starts."""
    heard: bool
    shards: list[ShardStatus] | UnsetType = UNSET
    """Set if there are several, even if the host did not respond."""
    version: str | UnsetType = UNSET
    stage: str | UnsetType = UNSET
    """A step of its startup, "serving" or "stopping"."""
    not_ready: list[str] | UnsetType = UNSET
    slow: dict[str, str] | UnsetType = UNSET
    """While the cluster avoids the host as slow: the cause ("cpu", "disk" or "network") and an explanation."""
    limits_reached: dict[str, str] | UnsetType = UNSET
    """Maps each limit reached in the last minute to its latest cause. The limits of partitions are left out."""
    uptime_s: int | UnsetType = UNSET
    hears: list[int] | UnsetType = UNSET
    """The nodes that it can reach."""
    replicas: int | UnsetType = UNSET
    leads: int | UnsetType = UNSET
    fenced: int | UnsetType = UNSET
    """The number of its replicas that have stopped after a failure."""
    under_replicated: int | UnsetType = UNSET
    lagging: list[ReplicaLag] | UnsetType = UNSET
    backlog_records: int | UnsetType = UNSET
    backlog_bytes: int | UnsetType = UNSET
    leased_records: int | UnsetType = UNSET
    memory_bytes: int | UnsetType = UNSET
    disk_free_bytes: int | UnsetType = UNSET
    memory_bytes_max: int | UnsetType = UNSET
    disk_free_bytes_min: int | UnsetType = UNSET
    alarms: list[str] | UnsetType = UNSET
    """The resources for lack of which the host holds back publishes: "disk" and "memory"."""
    replicas_to_move: int | UnsetType = UNSET
    """Set for a draining or leaving host, even if it did not respond: its replicas that move, or are about to."""
    replicas_kept: int | UnsetType = UNSET
    """Set likewise: its replicas that no other host can take now, without that of the catalogue."""
    needed_by_partitions: int | UnsetType = UNSET
    """Set if there are any: the partitions that would lose their majority if this host stopped now."""
    is_needed_by_cluster: bool | UnsetType = UNSET
    """Set if the catalogue would."""


class UnhealthyPartition(Struct, frozen=True):
    """A partition with `problems`: "no leader", "too few replicas" or "move deferred"."""

    partition: str
    problems: list[str]
    replicas: list[int]
    in_sync: list[int]
    """The nodes in `replicas` that are up and not known to lag."""
    wanted: int
    """How many replicas it should have."""


class ArchiveStatus(Struct, frozen=True):
    url: str
    role: str
    """It is "archive" if the cluster is written to it, or "standby" if the cluster is loaded from it."""
    checkpoint: int
    age_ms: int
    interval_ms: int
    late: bool
    """Whether the next checkpoint is overdue."""
    error: str
    damaged_objects: int = 0


class MovingPartition(Struct, frozen=True):
    partition: str
    leaves: list[int]
    """The hosts that give up their replicas."""
    replicas: list[int]
    """The hosts that it will have, with the preferred leader first."""
    reason: str
    why: str
    """The explanation of the code in `reason`."""


class ClusterStatus(Struct, frozen=True):
    """The status of every node, collected by the node that received the request (`asked_node`)."""

    cluster_id: str
    catalogue_leader: int
    asked_node: int
    nodes: list[NodeStatus]
    has_majority: bool = True
    """Whether `asked_node` can reach a majority of the catalogue's voters."""
    missing_nodes: Sequence[int] = ()
    """The nodes that `asked_node` cannot reach."""
    leaderless: int = 0
    """The number of partitions that no reachable node leads with a majority. Internal Raft groups count too."""
    under_replicated: int = 0
    """The number of partitions that have a leader, but fewer replicas in sync than they should."""
    deferred_moves: int = 0
    deferral: str = ""
    """Why moves are deferred."""
    unhealthy: Sequence[UnhealthyPartition] = ()
    """A limited list of the leaderless, under-replicated and deferred partitions, worst first."""
    moving: int = 0
    moves: Sequence[MovingPartition] = ()
    """A limited list of the moving partitions."""
    restoring: bool = False
    archives: list[ArchiveStatus] = []
    expiry_paused: int = 0
    """The number of restored queues and topics whose expiry has not resumed."""
    coordinators: int = 0
    """The number of partitions that coordinate consumer groups and transactions."""
    mirrors: list[MirrorStatus] = []
    comparison: ComparisonStatus = ComparisonStatus()
    leader_moves: Sequence[LeaderMove] = ()
    """A limited list of the planned leader moves of the last hour, newest first."""
    moves_paused: bool = False
    moves_paused_ms: int = 0
    """For how long automatic moves have been paused."""
    setup_problems: Sequence[SetupProblem] = ()
    """A limited list of the mistakes in the nodes' certificates, addresses and settings, each with its fix."""
    setup_problem_count: int = 0
    pure_python_nodes: Sequence[int] = ()
    """The hosts that run the slower build, without compiled modules."""
    advice: list[Advice] = []
    """What to do now. `comparison` has its own."""


class GroupSummary(Struct, frozen=True):
    name: str
    members: int
    topics: list[str]


class GroupMember(Struct, frozen=True):
    member: str
    client: str
    session_ms: int
    joined_ms: int
    generation: int


class GroupPartition(Struct, frozen=True):
    """A partition's assignment in a consumer group."""

    partition: int
    member: str
    """The current owner."""
    meant_for: str
    """The owner after the rebalance."""
    position: int
    """The committed offset, or -1 if there is none."""
    lag: int | UnsetType = UNSET


class GroupTopic(Struct, frozen=True):
    name: str
    partitions: list[GroupPartition]


class GroupInfo(Struct, frozen=True):
    name: str
    members: list[GroupMember]
    topics: list[GroupTopic]


class TopicPartition(Struct, frozen=True):
    name: str
    partition: int


class TransactionInfo(Struct, frozen=True):
    """A transaction and the partitions it has joined. `why` is the abort reason."""

    name: str
    state: str
    producer_id: int
    epoch: int
    began_ms: int
    timeout_ms: int
    why: str
    partitions: list[TopicPartition]
    user: str | UnsetType = UNSET


class RedriveProgress(Struct, frozen=True):
    """Progress of a redrive in one partition."""

    partition: int
    token: str
    """The caller's idempotency token."""
    state: str
    to: str
    """The destination, or "" if each message returns to its source."""
    from_: str
    """If set, only messages that were dead-lettered from this source are moved."""
    moved: int
    waiting: dict[str, int]
    """Maps each destination to the number of messages that are on their way there."""
    stayed: dict[str, int]
    """The number of messages that could not be moved, for each reason."""
    left: int
    """An upper bound on the messages that the redrive has yet to pick up."""
    problem: str
    """The error that blocks the redrive, or ""."""
    tasks: list[TaskRecord] | UnsetType = UNSET
    """The latest move tasks, newest first. Unset if there were none."""


class PeekedMessage(Struct, frozen=True):
    """A message and its delivery state. `headers` is still encoded."""

    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: bytes
    state: str
    deliveries: int
    attempts: int | UnsetType = UNSET
    """Deliveries that count toward `max_deliveries`. Unset if all do."""
    crashes: int | UnsetType = UNSET
    """Deliveries in a row that ended in a consumer's crash or a lease timeout. Unset if there were none."""
    first_delivery_ms: int | UnsetType = UNSET
    consumer: str | UnsetType = UNSET
    lease_id: int | UnsetType = UNSET
    leased_ms: int | UnsetType = UNSET
    until_ms: int | UnsetType = UNSET
    expires_at_ms: int | UnsetType = UNSET


class PeekPage(Struct, frozen=True):
    """A page of messages. `after` is the next page's (priority, offset), or None at the end."""

    messages: list[PeekedMessage]
    after: tuple[int, int] | None
    records_read: int


class PendingRange(Struct, frozen=True):
    """Consecutive offsets that were delivered together to one consumer and are not yet acknowledged."""

    first: int
    last: int
    consumer: str
    lease_id: int
    deliveries: int
    idle_ms: int
    first_delivery_ms: int
    deadline_ms: int | UnsetType = UNSET


class PendingPage(Struct, frozen=True):
    """A page of unacknowledged offset ranges. `after` is the cursor for the next page, or None at the end."""

    ranges: list[PendingRange]
    after: tuple[int, int] | None


class TraceEvent(Struct, frozen=True):
    """One event in a message's delivery history."""

    at_ms: int
    what: str
    consumer: str | UnsetType = UNSET
    deliveries: int | UnsetType = UNSET
    until_ms: int | UnsetType = UNSET
    why: str | UnsetType = UNSET
    queue: str | UnsetType = UNSET


class MessageTrace(Struct, frozen=True):
    """A message's history. It may lack events before `known_since_ms` or acks before `acks_since_ms`."""

    state: str
    events: list[TraceEvent]
    known_since_ms: int
    acks_since_ms: int
    published_ms: int | None
