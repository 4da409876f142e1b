"""Catalogue commands for nodes, topics and placement, and the union of all catalogue commands.

A Raft group replicates the catalogue as a log of these commands.

`@command` takes the number under which a command is logged, and in `since` the feature level that it needs, and
then the level of each later field.

A command gets its `log_time_ms` when it is submitted. One without a time leaves the catalogue's time as it is.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct, field

from cluster.model.account_commands import AccountCommand
from cluster.model.command_table import CATALOGUE, command
from cluster.model.comparison_commands import ComparisonCommand
from cluster.model.definition_commands import ChangeClusterSettings, Definition
from cluster.model.level_rules import PLAIN
from cluster.model.mirror_commands import MirrorNote
from cluster.model.redis_key_commands import KeyCommand, MoveStrings, RewindTime
from cluster.model.subscription_commands import (
    SubscriptionCommand,
)
from replication.runtime.environment import Buffer


@command(CATALOGUE, 1, initial_nodes=PLAIN)
class Bootstrap(Struct, frozen=True):
    """Initialize the cluster with its id and internal topics."""

    cluster_id: str
    log_time_ms: int = 0
    initial_nodes: Mapping[int, int] = field(default_factory=lambda: {1: 0})
    """The id of each founding node's data directory, by node id. It is 0 if unknown."""
    coordinators: int = 1
    """Partition count of the internal topic for offsets and consumer groups. Fixed for the cluster's lifetime."""


@command(CATALOGUE, 6)
class AddNode(Struct, frozen=True):
    """Allocate an id to a joining node. A retry with the same `disk` (data directory id) gets the same id."""

    disk: int
    name: str
    peer: str
    """The node's peer address, as host:port."""
    native: str
    """The node's client address, as host:port."""
    rack: str
    features: int
    """The highest feature level the node supports."""
    log_time_ms: int


@command(CATALOGUE, 290, since=7)
class AddShard(AddNode, frozen=True):
    """Allocate an id to a further shard of a host. It replaces an earlier shard with the same number."""

    host: int
    shard: int


@command(CATALOGUE, 291, since=7)
class SetShards(Struct, frozen=True):
    """Set the number of a host's shards. Those with higher numbers begin to leave."""

    host: int
    shards: int
    log_time_ms: int
    shared_native: str = ""
    """The client address that the shards share."""


@command(CATALOGUE, 2)
class RegisterNode(Struct, frozen=True):
    """Record that a node has started or restarted, with its current addresses.

    Safe to retry or delay: repeating the current `start` changes nothing, and an older one is rejected.
    """

    node_id: int
    name: str
    log_time_ms: int
    start: int = 0
    """How many times the node has started, or 0 to add one to the count in the catalogue."""
    native: str = ""
    """The node's client address as host:port, or empty if not advertised."""
    peer: str = ""
    """The node's peer address as host:port, or empty to keep the previous one."""
    rack: str = ""
    """The rack label used to spread replicas, or empty for none."""
    features: int = 0
    """The highest feature level the node supports."""


@command(CATALOGUE, 7)
class ChangeNode(Struct, frozen=True):
    """Set a node's host to "active", "draining" (move its replicas away) or "leaving" (drain, then remove)."""

    node_id: int
    state: str
    log_time_ms: int


@command(CATALOGUE, 12)
class SetLiveness(Struct, frozen=True):
    """Mark a node as dead or alive again. Ignored if `incarnation` is not the node's current start count."""

    node_id: int
    incarnation: int
    dead: bool
    log_time_ms: int = 0


@command(CATALOGUE, 8)
class RemoveNode(Struct, frozen=True):
    """Remove a leaving node that has no replicas left. Its id is never reused."""

    node_id: int
    log_time_ms: int = 0


@command(CATALOGUE, 3)
class CreateTopic(Struct, frozen=True):
    """Create a topic or queue, with one new Raft group per partition."""

    kind: str
    name: str
    settings: Mapping[str, Any]
    log_time_ms: int = 0
    avoid: list[int] = field(default_factory=list)
    """Nodes that are down. They get replicas only as a last resort."""


@command(CATALOGUE, 341, since=7)
class CreateOwnedTopic(CreateTopic, frozen=True):
    """Create a topic or queue that counts against a user's quotas."""

    owner: str = ""


@command(CATALOGUE, 430, since=9)
class CreateLocalTopic(CreateOwnedTopic, frozen=True):
    """Create a topic or queue whose partitions may be led near its client.

    `home` is the host of the declaring client, which gets a replica of each partition and leads it. With 0, the
    partitions are spread evenly over the hosts.
    """

    home: int = 0


@command(CATALOGUE, 431, since=9)
class SetHomes(Struct, frozen=True):
    """Set the host near each partition's clients, which then leads it."""

    homes: list[list[int]]
    """[Raft group, host] pairs. With host 0, the partition returns to its preferred leader."""
    log_time_ms: int


@command(CATALOGUE, 410, since=8)
class RestoreTopic(CreateOwnedTopic, frozen=True):
    """Create a topic or queue that a backup is loaded into.

    See `PutTopic` in plait/wire/backup/operations.py.
    """

    source: str = ""
    """Identifies what the topic is loaded from. A repeated command with the same source updates the topic."""
    deadline_ms: int = 0
    """When the topic expires as a Redis key, or 0."""
    scope: str = ""
    """What is being restored: a whole "cluster", a "standby", or "single" queues and topics."""


@command(CATALOGUE, 411, since=8)
class FinishRestore(Struct, frozen=True):
    """Open restored queues and topics for publishes or, once they are open, resume their expiry."""

    names: list[str]
    resumes_expiry: bool
    log_time_ms: int


@command(CATALOGUE, 412, since=8)
class RecordArchive(Struct, frozen=True):
    """Record the progress or the error of an archiver or a standby.

    An archiver adds checkpoints to a continuous backup. A standby is a cluster that keeps restoring them.
    See `ReportArchive` in plait/wire/backup/operations.py.
    """

    url: str
    role: str
    interval_ms: int
    checkpoint: int
    time_ms: int
    error: str
    log_time_ms: int


@command(CATALOGUE, 413, since=9)
class RecordClaim(Struct, frozen=True):
    """Reserve an archive's next checkpoint, before it is written.

    See `ClaimCheckpoint` in plait/wire/backup/operations.py.
    """

    claim: bytes
    """A `Claim` in MessagePack."""
    log_time_ms: int


@command(CATALOGUE, 414, since=9)
class RecordCheckpoint(Struct, frozen=True):
    """Record that a claimed checkpoint has been written.

    See `ConfirmCheckpoint` in plait/wire/backup/operations.py.
    """

    archive_id: str
    checkpoint_id: str
    damaged_objects: int
    log_time_ms: int


@command(CATALOGUE, 4)
class DeleteTopic(Struct, frozen=True):
    """Delete a topic or queue and its Raft groups."""

    name: str
    topic_id: int
    """The expected id, which protects a topic recreated under the same name. Use 0 to skip the check."""
    log_time_ms: int = 0


@command(CATALOGUE, 9)
class ResizeTopic(Struct, frozen=True):
    """Increase the partition count or change the replication factor of a topic or queue."""

    name: str
    partitions: int
    """The new partition count, or 0 to leave it unchanged."""
    replicas: int
    """The new replication factor, or 0 to leave it unchanged."""
    log_time_ms: int = 0
    avoid: list[int] = field(default_factory=list)
    """Nodes that are down. They get replicas only as a last resort."""


@command(CATALOGUE, 30, since=5)
class ChangeTopic(Struct, frozen=True):
    """Change the settings of an existing topic or queue."""

    name: str
    settings: Mapping[str, Any]
    """Only the settings to change."""
    log_time_ms: int


@command(CATALOGUE, 185, since=6)
class ChangeTopicIf(ChangeTopic, frozen=True):
    """Change settings only if the id and the `attributes` are as expected (compare-and-set)."""

    topic_id: int
    attributes: Mapping[str, Any]


@command(CATALOGUE, 10)
class Reassign(Struct, frozen=True):
    """Choose the nodes that should host a Raft group's replicas, with the preferred leader first."""

    group: int
    epoch: int
    """The assignment epoch this command is based on. The command is rejected if the epoch has changed."""
    places: list[list[int]]
    """One [node, is_voter] pair per replica, with 1 for a voter and 0 for a learner."""
    renew: list[int]
    """Nodes whose replica was lost and must be replaced by a new one."""
    log_time_ms: int


@command(CATALOGUE, 11)
class CompleteReassignment(Struct, frozen=True):
    """Record that a Raft group has reached its target members, so that removed replicas may be deleted."""

    group: int
    epoch: int
    log_time_ms: int = 0


@command(CATALOGUE, 5)
class AllocateProducers(Struct, frozen=True):
    """Give a node a block of producer ids to hand out."""

    node_id: int
    incarnation: int
    log_time_ms: int


@command(CATALOGUE, 75, since=5)
class ActivateFeatures(Struct, frozen=True):
    """Activate a feature level that all nodes support. Older nodes can no longer join."""

    features: int
    log_time_ms: int


@command(CATALOGUE, 480, since=11)
class ActivateWithoutOldNodes(ActivateFeatures, frozen=True):
    """Raise a cluster that is below `floor`, although some nodes have last run a release below it.

    Those nodes are refused in any case, and may be lost for good. They can return with the new version.
    """

    floor: int


@command(CATALOGUE, 435, since=9)
class ChangeMirrors(Struct, frozen=True):
    """Change the records of the mirrors, which copy queues and topics from or to another broker."""

    change: bytes
    """A `Change` of plait/wire/mirror/registry.py."""
    log_time_ms: int


Command = (
    Bootstrap
    | RegisterNode
    | CreateTopic
    | DeleteTopic
    | AllocateProducers
    | AddNode
    | SetShards
    | ChangeNode
    | RemoveNode
    | ResizeTopic
    | Reassign
    | CompleteReassignment
    | SetHomes
    | SetLiveness
    | Definition
    | ChangeClusterSettings
    | ChangeTopic
    | SubscriptionCommand
    | ActivateFeatures
    | AccountCommand
    | KeyCommand
    | MoveStrings
    | RewindTime
    | FinishRestore
    | RecordArchive
    | RecordClaim
    | RecordCheckpoint
    | ChangeMirrors
    | ComparisonCommand
    | MirrorNote
)


def encode_command(command: Command) -> bytes:
    return CATALOGUE.encode(command)


def decode_command(payload: Buffer) -> Command:
    command: Command = CATALOGUE.decode(payload)
    return command
