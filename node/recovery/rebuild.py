"""Rebuild surviving data directories as the directory of a new one-node cluster.

    choose the newest log of each group ─> replay ─> repair ─> write a snapshot and the needed batches per group

The cluster gets a new id, because offsets, lease ids and producer ids that the lost nodes issued may be issued
again. Clients compare cluster ids before they reuse any of these.

A *survivor* is a data directory that can still be read. An *orphan* is a partition that has a log but is missing
from the catalogue. The survivors' directories are only read.

Each shard has its own data directory. A partition is *unconfirmed* if the lost nodes may have committed more than
the survivors have.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property

from msgspec.structs import replace

from cluster.catalogue import handlers
from cluster.catalogue.machine import COORDINATOR_TOPIC, METADATA_GROUP, Catalogue
from cluster.catalogue.redis_keys import STRINGS_TOPIC
from cluster.catalogue.topics import Topic
from cluster.model.commands import Bootstrap, Command, CreateTopic, encode_command
from cluster.model.features import LEVEL_7
from cluster.model.nodes import Node
from cluster.model.redis_key_commands import MoveStrings
from node.coordinator.group_coordinator import CoordinatorState
from node.metadata.identity import DISK_BITS, NodeIdentity, has_identity, read_identity, write_identity
from node.raft_groups.registry import split_log_id
from node.recovery import repair
from node.recovery.lost_catalogue import estimate_coordinators
from node.recovery.old_members import find_running
from node.recovery.replay import (
    ReplayedPartition,
    SurvivingLog,
    holds_strings,
    replay_catalogue,
    replay_coordinator,
    replay_partition,
    replay_strings,
)
from node.redis_strings.state import StringState
from node.state.machine import PartitionState
from node.structures.ranges import Range, extend, subtract
from plait.wire.errors import BadRequest, StorageDamaged
from plait.wire.recovery import Report, RewoundOffset, TopicReport
from replication.machine.interface import run_steps
from replication.peers.protocol import CLUSTER_ID_LENGTH_MAX, RECOVERED_FROM
from replication.raft.envelope import wrap
from replication.raft.membership import Membership
from replication.runtime.environment import Environment
from replication.storage.damage import INDEX_UNKNOWN
from replication.storage.flush import is_needed
from replication.storage.log import GroupLog
from replication.storage.salvage import SalvagedStore
from replication.storage.store_writer import StoreWriter

SKIPPED_TERMS = 1_000
"""Added to the highest Raft term. Kafka clients ignore a leader whose epoch is below one that they have seen."""
SKIPPED_GROUPS = 10_000
"""Raft group ids left unused, in case the lost nodes allocated them."""


@dataclass(frozen=True)
class Survivor:
    store: SalvagedStore
    identity: NodeIdentity | None
    """None if both identity files are lost."""

    @classmethod
    def read(cls, environment: Environment) -> Survivor:
        """Read a locked data directory without changing it. Raises OSError, StorageFailed or StorageDamaged."""
        store = SalvagedStore(environment)
        identity = read_identity(environment.disk) if has_identity(environment.disk) else None
        if identity is None:
            store.problems["node.a and node.b are missing or damaged"] = None  # the dict is an ordered set
        return cls(store, identity)

    def has_end_of(self, group: int) -> bool:
        """Return whether the group's log is known to end with the last entry that this node synced."""
        logs = self._logs_by_group.get(group, [])
        # Damage of the kind "lost" may have erased even the knowledge that an acknowledged entry existed.
        return bool(logs) and not self.store.may_lack_end and all(log.damage_kind != "lost" for log in logs)

    @cached_property
    def _logs_by_group(self) -> dict[int, list[GroupLog]]:
        logs: dict[int, list[GroupLog]] = {}
        for log in self.store.logs.values():
            logs.setdefault(_group_of(log.group), []).append(log)
        return logs


class Recovery:
    """The state of the new cluster. `plan` builds it in memory, and `write` stores it."""

    def __init__(self, hosts: Sequence[Survivor], shards: Sequence[Survivor] = ()) -> None:
        """`hosts` has each surviving host's main data directory, and `shards` those of the further shards.

        The new node takes the id of the first host. Raises BadRequest if the directories' clusters differ.
        """
        self._survivors = [*hosts, *(shard for shard in shards if shard.identity or shard.store.logs)]
        _check_same_cluster(hosts, shards)
        logs = _nonempty_logs(self._survivors)
        self._logs: dict[int, SurvivingLog] = {}
        """The best log of each Raft group."""
        for source in sorted(logs, key=_log_rank):  # a better log replaces a worse one
            self._logs[_group_of(source.log.group)] = source
        if not logs:
            raise BadRequest("the data directory has no readable data; use another node's, or restore a backup")
        highest_term = max(max(source.log.hard_state.term, source.log.last_term) for source in logs)
        self._term = highest_term + SKIPPED_TERMS
        self._catalogue = Catalogue()
        self._is_catalogue_lost = False
        self._partitions: dict[int, ReplayedPartition] = {}
        self._coordinators: dict[int, CoordinatorState] = {}
        # Redis strings (SET and GET) have a Raft group of their own, in an internal topic.
        self._strings: dict[int, tuple[StringState, SurvivingLog | None]] = {}
        self._orphan_strings: SurvivingLog | None = None
        self._warnings: list[str] = []
        self._old_members: set[tuple[int, str]] = set()

    async def plan(self, environment: Environment) -> Report:
        """Replay and repair every group. Raises OSError, or NewerVersion."""
        old = self._survivors[0].identity
        await self._replay_catalogue(fallback_node_id=old.node_id if old else 1)
        catalogue = self._catalogue
        node_id = self._new_node_id()
        await self._replay_groups()
        orphans = await self._replay_orphans()
        unconfirmed = {group for group in self._partitions if self._may_lack_commits(group)}
        removed = [node.node_id for node in catalogue.hosts() if node.node_id != node_id]
        self._warn_of_missing_shards(node_id)
        self._warn_of_lag()
        if removed:
            self._warn_if_out_of_service(node_id)
        self._old_members = self._other_members(node_id)

        partitions = [*self._partitions.values(), *orphans.values()]
        rewound = await self._repair(partitions)
        version = max((repair.newest_catalogue_version(partition.state) for partition in partitions), default=0)
        self._align_mirrors(self._partitions | orphans)
        disk = environment.random.getrandbits(DISK_BITS) | 1  # never 0
        self._fork(node_id, disk, version)
        # Nothing says where the orphans' other replicas were, so all of them are unconfirmed.
        unconfirmed.update(self._adopt(orphans))
        if self._orphan_strings is not None:
            await self._adopt_strings(self._orphan_strings)
        problems = (problem for survivor in self._survivors for problem in survivor.store.problems)
        return Report(
            node_id,
            catalogue.cluster_id,
            removed_nodes=removed,
            damage=list(dict.fromkeys(problems)),  # without duplicates
            warnings=self._warnings,
            topics=[self._report(topic, unconfirmed) for topic in catalogue.topics() if not topic.internal],
            rewound_offsets=rewound,
            size_bytes=sum(partition.size_bytes for partition in self._partitions.values()),
        )

    def _identities(self) -> list[NodeIdentity]:
        return [survivor.identity for survivor in self._survivors if survivor.identity]

    def _new_node_id(self) -> int:
        """Return the first host's id. If its identity is lost, infer the id from a shard or from the catalogue."""
        first = self._survivors[0].identity
        if first is not None:
            return first.node_id
        if identities := self._identities():
            return self._catalogue.host_of(identities[0].node_id)
        return self._catalogue.host_of(self._catalogue.nodes()[0].node_id)

    def _other_members(self, node_id: int) -> set[tuple[int, str]]:
        """Return every known (node id, peer address) of the old cluster's other nodes."""
        addresses = {(node.node_id, node.peer) for node in self._catalogue.nodes()}
        for identity in self._identities():
            addresses.update(identity.addresses.items())
        return {(node, address) for node, address in addresses if address and node != node_id}

    async def _repair(self, partitions: list[ReplayedPartition]) -> list[RewoundOffset]:
        """Make the partitions and coordinators agree. Return the committed offsets that had to move back."""
        repair.end_transactions(partitions, self._coordinators.values())
        if self._is_catalogue_lost:
            # Start with empty coordinators. The offsets' topics are unknown, and with an estimated number of
            # coordinators, the groups' names may hash to other ones.
            self._coordinators = {group: await replay_coordinator(None) for group in self._coordinators}
        for partition in partitions:
            repair.forget_senders(partition.state)
            repair.requeue_leases(partition.state)
            repair.discard_unreadable(partition)
        rewound = []
        for coordinator in self._coordinators.values():
            repair.forget_unknown_topics(coordinator, self._catalogue)
            for fields in repair.rewind_offsets(coordinator, self._catalogue, self._partitions):
                rewound.append(RewoundOffset(*fields))
        return rewound

    async def running_nodes(self, environment: Environment) -> list[str]:
        """Ask the stored peer addresses which old members are running. Call this after `plan`."""
        old = self._survivors[0].identity
        return await find_running(environment.network, old.cluster if old else "", self._old_members)

    async def write(self, environment: Environment, on_copied: Callable[[int], None]) -> None:
        """Write the planned cluster to an empty directory. `on_copied` gets byte counts. Raises OSError."""
        writer = StoreWriter(environment)
        index = self._last_index(self._logs.get(METADATA_GROUP))
        self._catalogue.applied_index = index
        self._add_snapshot(writer, METADATA_GROUP, index, last_offset=0, state=self._catalogue.snapshot())
        for group, coordinator in self._coordinators.items():
            index = self._last_index(self._logs.get(group))
            self._add_snapshot(writer, group, index, last_offset=0, state=run_steps(coordinator.snapshot()))
        for group, partition in self._partitions.items():
            state = partition.state
            await _copy_batches(writer, group, partition.source, state.live_entries(), on_copied)
            index = self._last_index(partition.source)
            last_offset = max(0, state.next_offset - 1)
            self._add_snapshot(writer, group, index, last_offset, state.snapshot())
        for group, (strings, source) in self._strings.items():
            await _copy_batches(writer, group, source, strings.live_entries(), on_copied)
            index = self._last_index(source)
            last_offset = strings.next_offset - 1  # never negative, because these offsets begin at 1
            self._add_snapshot(writer, group, index, last_offset, run_steps(strings.snapshot()))
        await writer.finish()
        write_identity(environment.disk, self._identity)  # `_fork` has created it

    # Replay

    async def _replay_catalogue(self, fallback_node_id: int) -> None:
        source = self._logs.get(METADATA_GROUP)
        if source is not None:
            self._catalogue = await replay_catalogue(source, stop_at_gap=False)
            # That replay has skipped any gaps in the log. But Raft group ids are allocated in order. If a lost
            # entry created a topic, every later topic now has the ids, and so the data, of another. The catalogue
            # then disagrees with the logs on disk, and only the entries before the gap can be used.
            if source.has_gaps and not self._matches_logs(source):
                self._catalogue = await replay_catalogue(source, stop_at_gap=True)
        if not self._catalogue.cluster_id:
            self._is_catalogue_lost = True
            coordinators = await estimate_coordinators(self._logs)
            disk_ids = {fallback_node_id: 1}  # a placeholder until `_fork` sets the real id
            self._apply(Bootstrap("lost", initial_nodes=disk_ids, coordinators=coordinators))
            self._warnings.append(
                "The catalogue is lost, with all names, settings, exchanges and users. Authentication is off."
            )
        elif source is not None and source.has_gaps:
            authentication = "on" if self._catalogue.accounts.enabled else "off"
            self._warnings.append(
                "Some changes to the catalogue are lost. Check settings, users and permissions. "
                f"Authentication is {authentication}."
            )

    def _matches_logs(self, source: SurvivingLog) -> bool:
        """Return whether the catalogue assigns to `source`'s node exactly the groups of which it has logs."""
        assigned = {
            group
            for group, assignment in self._catalogue.assignments.items()
            if assignment.replica_on(source.node_id)
        }
        return assigned == {_group_of(log) for log in source.store.logs}

    async def _replay_groups(self) -> None:
        for topic in self._catalogue.topics():
            for group in topic.groups:
                source = self._logs.get(group)
                is_queue = topic.kind == "queue"
                if topic.name == COORDINATOR_TOPIC:
                    self._coordinators[group] = await replay_coordinator(source)
                elif topic.name == STRINGS_TOPIC:
                    await self._replay_strings(group, source)
                elif source is None:
                    self._partitions[group] = ReplayedPartition(PartitionState(is_queue))
                else:
                    self._partitions[group] = await replay_partition(source, is_queue)
        sources = [self._logs.get(group) for group in self._coordinators]
        lost = sum(1 for source in sources if source is None or source.has_gaps)
        if lost:
            self._warnings.append(
                f"{lost} of the {len(sources)} partitions that store committed offsets are missing or damaged. "
                "Their consumer groups resume from older offsets, or as new groups do."
            )

    async def _replay_orphans(self) -> dict[int, ReplayedPartition]:
        """Replay the partitions whose creation is missing from the catalogue."""
        catalogue = self._catalogue
        orphans = {}
        for group, source in sorted(self._logs.items()):
            if catalogue.assignment(group) is None and not catalogue.group_is_deleted(group):
                if await holds_strings(source):
                    self._orphan_strings = source
                else:
                    # Assume a topic. If the log has a snapshot, that says whether it is a queue after all.
                    orphans[group] = await replay_partition(source, is_queue=False)
        return orphans

    async def _replay_strings(self, group: int, source: SurvivingLog | None) -> None:
        state, lost = await replay_strings(source)
        self._strings[group] = state, source
        if source is None or source.has_gaps or lost:
            self._warnings.append("Redis strings are damaged: some may be missing, or have older values.")
        elif self._may_lack_commits(group):
            self._warnings.append("Redis strings may have older values.")

    async def _adopt_strings(self, source: SurvivingLog) -> None:
        """Create the internal topic of the Redis strings, which the catalogue lacks, and give it this log."""
        self._catalogue.features_used = max(self._catalogue.features_used, LEVEL_7)  # MoveStrings needs it
        self._apply(MoveStrings(is_done=False, avoid=[]))
        topic = self._catalogue.topic(STRINGS_TOPIC)
        assert topic is not None, "the topic was just created"
        await self._replay_strings(topic.groups[0], source)

    def _may_lack_commits(self, group: int) -> bool:
        """Return whether the group could have committed entries after the last one that a survivor has."""
        assignment = self._catalogue.assignment(group)
        assert assignment is not None, "the group is in the catalogue"
        nodes = [node.node_id for node in self._catalogue.nodes()]
        # A directory without an identity can be attributed only if the cluster had one node. 0 matches no node.
        only_node = nodes[0] if len(nodes) == 1 else 0
        complete_on = set()  # the nodes whose log of the group has survived to its end
        for survivor in self._survivors:
            if survivor.has_end_of(group):
                complete_on.add(survivor.identity.node_id if survivor.identity else only_node)
        if not assignment.is_moving:  # no replica was being moved, so the voters are known
            lost_voters = [node for node in assignment.voters.values() if node not in complete_on]
            return 2 * len(lost_voters) > len(assignment.voters)  # a majority can commit without the survivors
        # The replicas were moving, so any of them may have been a voter, and all must have survived.
        intact = {
            survivor.identity.node_id
            for survivor in self._survivors
            if survivor.identity and not survivor.store.problems
        }
        holders = {replica.node for replica in (*assignment.target, *assignment.leaving)}
        return not complete_on or not intact.issuperset(holders)

    def _warn_of_missing_shards(self, node_id: int) -> None:
        present = {identity.node_id for identity in self._identities()}
        other_shards = self._catalogue.shards_of(node_id)[1:]  # the first is the node itself
        for node in other_shards:
            has_ever_started = node.incarnation > 0
            if has_ever_started and node.node_id not in present:
                self._warnings.append(f"Shard {node.shard} of this node is missing.")

    def _warn_of_lag(self) -> None:
        if self._may_lack_commits(METADATA_GROUP):
            self._warnings.append(
                "Queues, topics, users and settings may return to an earlier state. "
                "Queues and topics created since then are not listed, and are lost with ALL their messages."
            )
        if any(map(self._may_lack_commits, self._coordinators)):
            self._warnings.append("Consumer groups may resume from older offsets.")

    def _warn_if_out_of_service(self, node_id: int) -> None:
        node = self._catalogue.node(node_id)
        if node is None or node.dead or node.state != "active":
            self._warnings.append(
                f"Node {node_id} was out of service, so its data may be old or moved. Prefer another survivor."
            )

    # The new cluster

    def _align_mirrors(self, partitions: dict[int, ReplayedPartition]) -> None:
        """Make each partition agree with the catalogue on whether `plait mirror` still copies to it."""
        following = [record for record in self._catalogue.mirrors.names.values() if record.stage == "following"]
        inbound_epochs: dict[int, int] = {}  # Raft group -> the epoch of the mirror that copies into it
        for mirrored in following:
            topic = self._catalogue.topic(mirrored.name)
            # The direction "from" means from another broker into Plait.
            if topic is not None and topic.kind == "topic" and mirrored.route.direction == "from":
                inbound_epochs |= dict.fromkeys(topic.groups, mirrored.epoch)
        for group, partition in partitions.items():
            repair.align_mirror(partition.state, inbound_epochs.get(group))
        for route in dict.fromkeys(mirrored.route for mirrored in following):
            self._warnings.append(f"The mirror {route.direction} {route.url} is not finished. Start it again.")

    def _fork(self, node_id: int, disk: int, version: int) -> None:
        """Give the node a new identity, and turn the catalogue into that of a new cluster with only this node.

        `disk` is the new data directory's random id. `version` is the highest catalogue version that a partition
        refers to, which the new catalogue must not issue again.
        """
        catalogue = self._catalogue
        old = self._survivors[0].identity
        node = catalogue.node(node_id) or Node(
            node_id, f"node-{node_id}", incarnation=0, registered_ms=catalogue.log_time_ms
        )
        starts = max(node.incarnation, old.starts if old else 0)
        identity = NodeIdentity(node_id, disk, starts, founders={node_id: disk})
        # The name that the node shows to peers has the new cluster id, and then the old cluster's name.
        name = identity.cluster_id + RECOVERED_FROM + (old.cluster if old else catalogue.cluster_id)
        self._identity = replace(identity, cluster=name[:CLUSTER_ID_LENGTH_MAX])
        catalogue.fork(identity.cluster_id, replace(node, disk=disk), version, SKIPPED_GROUPS)

    def _adopt(self, orphans: dict[int, ReplayedPartition]) -> list[int]:
        """Create a queue or topic for each partition that has messages but no name. Return the new groups."""
        adopted: dict[int, str] = {}
        for group, partition in orphans.items():
            if not (partition.state.backlog_records() or partition.lost_records):
                continue
            name = f"recovered-{group}"
            while self._catalogue.topic(name) is not None:
                name += "-new"
            kind = "queue" if partition.state.is_queue else "topic"
            settings = {"partitions": 1} | ({"retention_ms": None} if kind == "topic" else {})
            self._apply(CreateTopic(kind, name, settings, partition.state.log_time_ms))
            topic = self._catalogue.topic(name)
            assert topic is not None, "the topic was just created"
            self._partitions[topic.groups[0]] = partition
            adopted[topic.groups[0]] = name
        if adopted:
            self._warnings.append(
                f"Partitions that are missing from the catalogue get new names: {', '.join(adopted.values())}. "
                "A queue without a snapshot returns as a topic, which includes its acknowledged messages."
            )
        return list(adopted)

    def _apply(self, command: Command) -> None:
        result = handlers.apply_command(
            self._catalogue, self._catalogue.applied_index + 1, encode_command(command)
        )
        if result.error is not None:
            raise result.error

    def _report(self, topic: Topic, unconfirmed: set[int]) -> TopicReport:
        report = TopicReport(topic.name, topic.kind, len(topic.groups))
        for number, group in enumerate(topic.groups):
            partition = self._partitions[group]
            state = partition.state
            report.messages += state.backlog_records()
            report.last_write_ms = max(report.last_write_ms, state.log_time_ms)
            report.unreadable_messages += partition.lost_records
            report.aborted_messages += partition.aborted_records
            if partition.source is None:
                report.missing_partitions.append(number)
                continue
            if group in unconfirmed:
                report.unconfirmed_partitions.append(number)
            if partition.source.has_gaps or partition.lost_records or partition.source.log.damage_kind == "lost":
                report.damaged_partitions.append(number)
        return report

    def _last_index(self, source: SurvivingLog | None) -> int:
        """Return the Raft index for a group's new snapshot. A group without a log begins at the first index."""
        return source.log.last_index if source is not None else 1

    def _add_snapshot(self, writer: StoreWriter, group: int, index: int, last_offset: int, state: bytes) -> None:
        assignment = self._catalogue.assignment(group)
        assert assignment is not None, "the group is in the catalogue"
        writer.add_snapshot(group, index, self._term, last_offset, wrap(Membership(assignment.voters), state))


def _check_same_cluster(hosts: Sequence[Survivor], shards: Sequence[Survivor]) -> None:
    """Raise BadRequest unless the directories belong to one cluster. Several hosts must all have an identity."""
    compared = list(hosts)
    if hosts and hosts[0].identity:
        compared += [shard for shard in shards if shard.identity]
    clusters = [survivor.identity.cluster if survivor.identity else None for survivor in compared]
    if len(set(clusters)) > 1 or (len(hosts) > 1 and None in clusters):
        raise BadRequest(f"only directories of one cluster can be merged, but these belong to {clusters}")


def _nonempty_logs(survivors: Sequence[Survivor]) -> list[SurvivingLog]:
    logs = []
    for survivor in survivors:
        node_id = survivor.identity.node_id if survivor.identity else 0
        for log in survivor.store.logs.values():
            if log.last_index:
                logs.append(SurvivingLog(survivor.store, log, node_id))
    return logs


def _log_rank(source: SurvivingLog) -> tuple[int, int, bool]:
    """Rank logs as a Raft election does. Of two equally new ones, the undamaged one is better."""
    return source.log.last_term, source.log.last_index, not source.log.damages


def _group_of(log_id: int) -> int:
    group, _ = split_log_id(log_id)
    return group


async def _copy_batches(
    writer: StoreWriter,
    group: int,
    source: SurvivingLog | None,
    live: Sequence[Range],
    on_copied: Callable[[int], None],
) -> None:
    """Copy the batches that a partition still needs. Raises StorageDamaged if one has become unreadable."""
    if source is None:
        return
    copied: list[Range] = []
    async for chunk in source.store.entries(source.log):
        # No index is above INDEX_UNKNOWN, so only the `live` offsets decide.
        needed = [entry for entry in chunk if is_needed(entry, INDEX_UNKNOWN, live)]
        await writer.add_entries(group, needed)
        for entry in needed:
            extend(copied, entry.base_offset, entry.base_offset + entry.record_count - 1)
        on_copied(sum(len(entry.payload) for entry in chunk if entry.record_count))
    if subtract(live, copied):
        raise StorageDamaged("more messages became unreadable during the copy; nothing was changed: run it again")
