"""The catalogue: the replicated state of the metadata Raft group.

A rejected command returns an error and changes nothing. Ids are never reused, so recreating a deleted name gives
it new ids.

Nodes remove the data of whatever the catalogue calls deleted. So only an id that was allocated and then removed
counts as deleted. An unknown id does not, because this replica may lag.

`Catalogue` holds the tables, answers queries, and writes and loads snapshots. handlers.py applies commands
to it. `features` are feature levels.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import cbor2
from msgspec import Struct

from cluster.auth.accounts import Accounts
from cluster.catalogue.archives import Archives
from cluster.catalogue.cluster_settings import ClusterSettings, SharedSettings
from cluster.catalogue.comparisons import Comparisons
from cluster.catalogue.definitions import Definitions
from cluster.catalogue.mirror_notes import MirrorNotes
from cluster.catalogue.mirrors import Mirrors
from cluster.catalogue.redis_keys import Keys
from cluster.catalogue.snapshot import (
    FIRST_SNAPSHOT_FORMAT,
    SECTIONS_SNAPSHOT_FORMAT,
    SNAPSHOT_FORMAT,
    Snapshot,
    StagedSnapshot,
    decode_snapshot,
)
from cluster.catalogue.subscriptions import Subscriptions
from cluster.catalogue.topics import Topic, Topics
from cluster.model.commands import Command, CreateTopic
from cluster.model.features import FIRST_FEATURE, LEVEL_5, LEVEL_7, level_pending_error, upgrade_error
from cluster.model.nodes import Node, Nodes
from cluster.model.table_loading import swap_contents
from cluster.model.topic_settings import Kind, Settings
from cluster.placement.assignment import Assignment, Placement, initial_assignment, initial_metadata_assignment
from cluster.placement.assignment_table import Assignments
from cluster.placement.leaders import LeaderGoals
from cluster.placement.placer import metadata_voters
from cluster.policies.locator import is_client_local
from plait.wire.errors import AlreadyExists, PlaitError, Unavailable
from replication.machine.interface import Steps, run_steps

METADATA_GROUP = 0
"""The Raft group that replicates the catalogue. Partition groups start at 1."""
COORDINATOR_TOPIC = "plait.subscriptions"
"""The internal topic that stores committed offsets, consumer groups and transactions."""
COORDINATORS = 8
"""Default partition count of COORDINATOR_TOPIC in a small cluster."""
COORDINATORS_MAX = 64
"""Maximum coordinator partitions per cluster."""
PRODUCER_BLOCK_IDS = 1_000
"""Producer ids given to a node at a time."""


class ProducerBlock(Struct, frozen=True):
    """An inclusive range of producer ids allocated to one node."""

    first: int
    last: int


Value = str | Node | Topic | ProducerBlock | None


class Result(Struct, frozen=True):
    """The outcome of applying a command."""

    command: Command
    value: Value
    """The cluster id (for Bootstrap), the affected node or topic, a block of producer ids, or None."""
    error: PlaitError | None
    changed: bool
    """Whether the catalogue changed. False for errors and for repeated creates."""
    version: int
    """The catalogue version after the command."""


class Catalogue:
    """The cluster metadata. Only `handlers.apply_command`, `restore`, `install` and `fork` modify it."""

    def __init__(self) -> None:
        self.cluster_id = ""
        """Empty until the cluster is bootstrapped."""
        self.version = 0
        """Number of commands that have changed the catalogue."""
        self.applied_index = 0
        self.log_time_ms = 0
        """The highest command timestamp so far."""
        self.next_producer = 1
        self.node_table = Nodes()
        self.assignments = Assignments()
        self.topic_table = Topics(first_group=METADATA_GROUP + 1)
        self.shared_settings = SharedSettings()
        self.moves_paused_at_ms: int | None = None
        """The log time at which the setting `moves_paused` was set, while it is."""
        self.definitions = Definitions(self.topic_table)
        """Virtual hosts, exchanges, bindings, users and permissions."""
        self.prepared_topics: dict[int, list[list[Topic]]] = {}
        """Set by look_ahead.py. Maps a command's log index to the topics that it changes, grouped by settings."""
        self.prepared_assignments: dict[tuple[int, int], list[Assignment]] = {}
        """Set by look_ahead.py. Maps a command's (log index, feature level) to its new partitions' assignments."""
        self.accounts = Accounts(self.definitions.users, self.definitions.vhosts.find)
        self.subscriptions = Subscriptions(self.topic_table)
        self.keys = Keys(self.topic_table)
        """Redis keys: their deadlines, and the strings that have not moved to STRINGS_TOPIC."""
        self.archives = Archives()
        self.mirrors = Mirrors()
        self.mirror_notes = MirrorNotes()
        self.comparisons = Comparisons()
        self.features_used = FIRST_FEATURE
        """The feature level in use. A node must support it to join."""

    # Queries

    def topic(self, name: str) -> Topic | None:
        return self.topic_table.get(name)

    @property
    def is_restoring(self) -> bool:
        """Whether the restore of a backup has begun and not finished."""
        return bool(self.topic_table.restore_markers)

    @property
    def restore_markers(self) -> list[str]:
        """The names of the marker topics. A restore of a whole cluster keeps one until it has finished."""
        return sorted(self.topic_table.restore_markers)

    def count_paused_expiry(self) -> int:
        """Count the topics and queues that have been restored, and whose expiry has not resumed yet."""
        return sum(1 for topic in self.topics() if topic.restore and not topic.is_loading)

    def check_create(self, command: CreateTopic) -> None:
        """Raise the error with which `command` would fail, without applying it."""
        self.topic_table.check_create(command)

    def topic_by_id(self, topic_id: int) -> Topic | None:
        return self.topic_table.by_id(topic_id)

    def partition_of(self, group: int) -> tuple[Topic, int] | None:
        """Return the topic and partition number of a Raft group."""
        return self.topic_table.partition_of(group)

    def topic_of(self, group: int) -> Topic | None:
        partition = self.topic_table.partition_of(group)
        if partition is None:
            return None
        topic, _ = partition
        return topic

    @property
    def topic_count(self) -> int:
        return self.topic_table.count

    def topics(self, kind: Kind | None = None) -> Iterator[Topic]:
        """Iterate over topics and queues in creation order, including internal topics."""
        return self.topic_table.all(kind)

    def dead_letter_sources(self, name: str) -> list[Topic]:
        """Return the queues whose dead-letter queue is `name`, in creation order."""
        return self.topic_table.dead_letter_sources(name)

    def newest_on_dead_letter_routes(self, routes: set[str], count: int) -> list[Topic]:
        return self.topic_table.newest_on_dead_letter_routes(routes, count)

    @property
    def exclusive_queues(self) -> Mapping[str, Mapping[int, Topic]]:
        """Exclusive queues, keyed by owning connection and then by id."""
        return self.topic_table.exclusive

    @property
    def settings(self) -> ClusterSettings:
        return self.shared_settings.values

    def moves_paused_ms(self, now_ms: int) -> int:
        """Return for how long automatic moves have been paused, or 0 if they are not."""
        if self.moves_paused_at_ms is None:
            return 0
        return max(0, now_ms - self.moves_paused_at_ms)

    def node(self, node_id: int) -> Node | None:
        return self.node_table.get(node_id)

    def nodes(self) -> list[Node]:
        """Return all nodes, sorted by id."""
        return self.node_table.all()

    def hosts(self) -> list[Node]:
        """Return the first shard of each host, sorted by id."""
        return [node for node in self.nodes() if node.shard == 0]

    def hosts_by_node(self) -> Mapping[int, int]:
        return self.node_table.hosts_by_node()

    def shards_of(self, host: int) -> list[Node]:
        return self.node_table.of_host(host)

    def leader_goals(self, group: int) -> LeaderGoals | None:
        """Return what decides the leader of a partition, or None if there is no such partition."""
        topic = self.topic_of(group)
        assignment = self.assignments.get(group)
        if topic is None or assignment is None:
            return None
        voters = []
        for replica in assignment.target:
            if not replica.votes:
                continue
            node = self.node_table.get(replica.node)
            if node is not None:
                voters.append(node)
        home = self.node_table.get(self.home_of(group))
        return LeaderGoals(voters, topic.settings.leader_rack, home, assignment.preferred)

    def home_of(self, group: int) -> int:
        """Return the host near a partition's clients, or 0 if none is in effect."""
        assignment = self.assignments.get(group)
        if assignment is None or self.settings.leader_locality_s is None:
            return 0
        return assignment.home

    def is_led_where_declared(self, name: str, declared: Settings) -> bool:
        """Return whether a new AMQP queue should have the declaring host as its home."""
        if self.settings.leader_locality_s is None:
            return False
        if len(self.hosts()) == 1:  # a home would keep the leaders from spreading to hosts that join later
            return False
        return is_client_local(declared, self.topic_table.policies.overlay(name, declared))

    def existing_topic(self, command: CreateTopic) -> Topic | None:
        """Return the topic if it already exists with the settings that `command` declares, and otherwise None."""
        try:
            checked = self.topic_table.check_create(command)
        except PlaitError:
            return None
        return checked if isinstance(checked, Topic) else None

    def host_of(self, node_id: int) -> int:
        """Return the id of a node's host. An unknown node counts as a host of its own."""
        node = self.node_table.get(node_id)
        return node_id if node is None else node.host_id

    def rack_of(self, node_id: int) -> str:
        """Return a node's rack, or "" if it has none or is unknown."""
        node = self.node_table.get(node_id)
        return "" if node is None else node.rack

    def node_was_removed(self, node_id: int) -> bool:
        return self.node_table.was_removed(node_id)

    @property
    def features(self) -> int:
        """The highest feature level (version of the log formats) that the cluster may write.

        A level below 5 may be written as soon as all nodes support it. A higher one must be activated first, which
        raises `features_used` and so bars older nodes from joining.
        """
        if self.features_used >= LEVEL_5:
            return self.features_used
        # Replay only: the start of a log of 0.5.0 or earlier may have commands before the first activation.
        highest_without_activation = LEVEL_5 - 1
        return min(self.features_supported, highest_without_activation)

    @property
    def features_supported(self) -> int:
        """The highest feature level that all nodes support. One that lacks the active level cannot return."""
        return max(self.node_table.features, self.features_used)

    def only_old_nodes_lack(self, needed: int, floor: int) -> bool:
        """Return whether the cluster is below `floor`, as is each of its nodes that lacks the level `needed`."""
        has_node_between = any(floor <= node.features < needed for node in self.nodes())
        return self.features_used < floor and not has_node_between

    def nodes_below(self, needed: int) -> list[str]:
        """Name the hosts whose version lacks a feature level."""
        old_hosts = {node.host_id for node in self.nodes() if node.incarnation != 0 and node.features < needed}
        return [f"node {host.node_id} ({host.name})" for host in self.hosts() if host.node_id in old_hosts]

    def level_error(self, needed: int) -> Unavailable:
        """Build the refusal of a request that needs a level above `features`. It names the nodes to upgrade."""
        names = self.nodes_below(needed)
        # Without old nodes, the leader is about to activate the level.
        return upgrade_error(needed, names) if names else level_pending_error(needed)

    def check_level(self, needed: int) -> None:
        """Raise Unavailable unless this copy has a level. A caller that can wait uses `Metadata.require_level`."""
        if self.features < needed:
            raise self.level_error(needed)

    def assignment(self, group: int) -> Assignment | None:
        """Return a Raft group's replica assignment, or None if the group does not exist."""
        return self.assignments.get(group)

    def replication_factor(self, settings: Settings, hosts: int) -> int | None:
        """Return the replicas that a topic's partitions should have on `hosts` hosts, or None for the default.

        In Kafka, two replicas survive the loss of one node. A Raft group needs three for that.
        """
        is_kafka_pair = settings.replicas == 2 and settings.rules.by_kafka
        # Replay only: in a log from below level 7, such a topic gets two replicas.
        gets_third_replica = is_kafka_pair and hosts >= 3 and self.features_used >= LEVEL_7
        return 3 if gets_third_replica else settings.replicas

    def group_is_deleted(self, group: int) -> bool:
        """Return whether a Raft group's topic was deleted, so that its data may be removed.

        A group that this catalogue has not allocated yet is unknown, not deleted. Its data must stay.
        """
        return self.topic_table.group_is_deleted(group)

    def replica_is_gone(self, group: int, replica: int) -> bool:
        """Return whether a replica was allocated and has since left its group, so that its data may be removed."""
        assignment = self.assignments.get(group)
        if assignment is None:
            return self.group_is_deleted(group)
        is_member = any(member.replica == replica for member in (*assignment.target, *assignment.leaving))
        was_allocated = replica < assignment.next_replica
        return group != METADATA_GROUP and was_allocated and not is_member

    def is_removable(self, node: Node) -> bool:
        """Return whether a node is leaving and has no replicas. A host's first shard is the last to go."""
        is_empty = node.state == "leaving" and not self.assignments.replicas_on(node.node_id)
        if not is_empty:
            return False
        has_further_shards = len(self.shards_of(node.node_id)) > 1  # a host's id is that of its first shard
        return not has_further_shards

    def check_dispensable(self, shard: Node) -> None:
        """Check that a shard that has lost its data directory can be replaced.

        Raises AlreadyExists if it was the only voter of a Raft group.
        """
        if shard.incarnation == 0:  # it has never started
            return
        for _, assignment in self.assignments.items():
            replica = assignment.replica_on(shard.node_id)
            if replica is not None and replica.votes and len(assignment.voters) == 1:
                raise AlreadyExists(
                    f"shard {shard.shard} of host {shard.host} has the only replica of some partitions, but its "
                    "data directory is missing or empty; restore it, or keep the rest with `plait recover`"
                )

    def consumer_is_live(self, consumer: str) -> bool:
        """Return whether a consumer's node is alive and has not restarted since the consumer attached."""
        node_id, incarnation, _ = map(int, consumer.split("."))  # the id is "node.incarnation.number"
        node = self.node_table.get(node_id)
        return node is not None and not node.dead and node.incarnation == incarnation

    def topic_is_deleted(self, topic_id: int) -> bool:
        """Return whether a topic was deleted. An id that is not allocated yet gives False."""
        return self.topic_table.is_deleted(topic_id)

    # For the command handlers

    def bump_version(self, log_time_ms: int) -> int:
        """Count a change, advance the log time, and return that time."""
        self.version += 1
        self.log_time_ms = max(self.log_time_ms, log_time_ms)
        return self.log_time_ms

    # Disaster recovery

    def fork(self, cluster_id: str, survivor: Node, min_version: int, skipped_groups: int) -> None:
        """Become the catalogue of a new cluster in which `survivor` has the only replica of every group.

        This replica may have lagged, so partitions can refer to versions and group ids that it has not reached.
        `min_version` and `skipped_groups` move the counters past them, so that none is used twice.
        """
        self.cluster_id = cluster_id
        self.version = max(self.version, min_version) + 1
        self.topic_table.allocate_groups(skipped_groups)
        self.archives = Archives()  # the new cluster writes to a folder of its own
        self.comparisons.mismatches.clear()  # each group has one replica left
        for node in self.nodes():
            if node.node_id != survivor.node_id:
                self.node_table.remove(node.node_id)
        self.node_table.revive(survivor)
        for group, _ in list(self.assignments.items()):
            self.assignments.put(group, initial_assignment([Placement(survivor.node_id, votes=True)]))
        self.assignments.put(METADATA_GROUP, initial_metadata_assignment({survivor.node_id: True}))

    # Snapshots

    def snapshot(self) -> bytes:
        """Encode the catalogue. Equal states give equal bytes."""
        format_version = FIRST_SNAPSHOT_FORMAT
        parts = [
            self.cluster_id,
            self.version,
            self.applied_index,
            self.log_time_ms,
            [*self.topic_table.counters, self.next_producer],
            self.node_table.to_snapshot(),
            self.topic_table.encoded(),
            self.assignments.encoded(),
        ]
        if self.features_used > FIRST_FEATURE:
            format_version = SNAPSHOT_FORMAT
            parts += [self.features_used, self.shared_settings.to_snapshot(), self.definitions.to_snapshot()]
        sections: dict[str, object] = {}
        if self.subscriptions:
            sections["subscriptions"] = self.subscriptions.to_snapshot()
        sections |= self.accounts.to_sections()
        if group_configs := self.definitions.group_configs.to_snapshot():
            sections["group_configs"] = group_configs
        if group_owners := self.definitions.group_owners.to_snapshot():
            sections["group_owners"] = group_owners
        if self.keys:
            sections["keys"] = self.keys.to_snapshot()
        if policies := self.definitions.policies.to_snapshot():
            sections["policies"] = policies
        if quotas := self.definitions.quotas.to_snapshot():
            sections["quotas"] = quotas
        if self.definitions.owners.items:
            sections["owners"] = self.definitions.owners.items
        sections |= self.archives.to_sections()
        sections |= self.mirrors.to_sections()
        sections |= self.mirror_notes.to_sections()
        sections |= self.comparisons.to_sections()
        if self.moves_paused_at_ms is not None:
            sections["moves_paused_at_ms"] = self.moves_paused_at_ms
        if sections:
            format_version = SECTIONS_SNAPSHOT_FORMAT
            parts.append(sections)
        return cbor2.dumps([format_version, *parts], canonical=True)

    def restore(self, state: bytes, min_index: int = 0) -> bool:
        """Replace the state with a snapshot, or return False if it ends before the log index `min_index`.

        Raises NewerVersion for an unknown format.
        """
        return self.install(run_steps(self.stage(state)), min_index)

    @staticmethod
    def stage(state: bytes) -> Steps[StagedSnapshot]:
        """Load a snapshot into new tables, in steps. `install` then puts them in use."""
        parts = decode_snapshot(state)
        yield
        staged = Catalogue()
        staged._restore_small_tables(parts)
        yield
        staged.topic_table.inherit(parts.settings)
        next_topic_id, next_group, _ = parts.counters
        yield from staged.topic_table.load(next_topic_id, next_group, parts.topics)
        yield from staged.assignments.load(parts.assignments)
        _, exchanges, _ = parts.definitions
        yield from staged.definitions.exchanges.load(*exchanges)
        yield from staged.subscriptions.load(parts.sections.get("subscriptions", []))
        return StagedSnapshot(
            parts, staged.topic_table, staged.assignments, staged.definitions.exchanges, staged.subscriptions
        )

    def install(self, staged: StagedSnapshot, min_index: int) -> bool:
        """Put a staged snapshot in use, in one short step. Returns as `restore` does.

        The large tables are swapped, so afterwards `staged` has their former contents.
        """
        if staged.parts.applied_index < min_index:
            return False
        self._restore_small_tables(staged.parts)
        self.topic_table.swap(staged.topics)
        swap_contents(self.assignments, staged.assignments)
        self.definitions.exchanges.swap(staged.exchanges)
        self.subscriptions.swap(staged.subscriptions)
        return True

    def _restore_small_tables(self, parts: Snapshot) -> None:
        self.cluster_id = parts.cluster_id
        self.version = parts.version
        self.applied_index = parts.applied_index
        self.log_time_ms = parts.log_time_ms
        self.features_used = parts.features_used
        _, _, self.next_producer = parts.counters
        self.node_table.restore(*parts.nodes)
        self.shared_settings.restore(parts.settings)
        hosts, _, users = parts.definitions
        self.definitions.vhosts.restore(hosts)
        self.definitions.users.restore(*users)
        sections = parts.sections
        self.accounts.restore(sections)
        self.definitions.group_configs.restore(sections.get("group_configs", []))
        self.definitions.group_owners.restore(sections.get("group_owners", {}))
        self.keys.restore(sections.get("keys", b""))
        self.definitions.policies.restore(sections.get("policies", []))
        self.definitions.quotas.restore(sections.get("quotas", []))
        self.definitions.owners.items = sections.get("owners", {})
        self.archives = Archives.from_sections(sections)
        self.mirrors = Mirrors.from_section(sections.get("mirrors"))
        self.mirror_notes = MirrorNotes.from_section(sections.get("mirror_notes"))
        self.comparisons = Comparisons.from_section(sections.get("comparisons"))
        self.moves_paused_at_ms = sections.get("moves_paused_at_ms")


def initial_voters(initial_members: Mapping[int, int]) -> dict[int, bool]:
    """Map each bootstrap node to whether it starts as a voter in the metadata group."""
    voters = metadata_voters(len(initial_members))
    return {node: number < voters for number, node in enumerate(sorted(initial_members))}
