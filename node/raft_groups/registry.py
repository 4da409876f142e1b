"""Open, close and delete this node's Raft groups and their logs.

Each replica has its own log, even if it replaces an earlier replica of the same group on this node. An *initial*
replica is one with which its group was created, and its log id is simply the group id. A replica that was added
later has a log id that also contains its replica id. Entries arrive from the leader marked with the group id, so
an initial replica can write them unchanged, while a later one must encode them again.

Rule: only `drop` deletes a log, and never that of the cluster's metadata. It first unregisters the replica, and it
waits while a backup still reads the log. Its caller decides that the replica was removed (node/replicas.py).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from functools import partial
from typing import Protocol

import structlog

from cluster.catalogue.machine import METADATA_GROUP
from cluster.placement.assignment import INITIAL_REPLICAS_MAX, Assignment, Replica
from node.raft_groups.command_replica import CommandReplica
from node.raft_groups.kept_entries import KeptEntries
from node.raft_groups.leadership_log import LeadershipLog
from plait.wire.errors import PlaitError
from replication.group.apply_gate import ApplyGate
from replication.group.driver import Group
from replication.group.space_guard import SpaceGuard
from replication.machine.interface import RoleChange, StateMachine
from replication.peers.peers import Peers
from replication.raft.log import NO_FLOOR, Floor
from replication.raft.membership import Membership
from replication.raft.settings import RaftSettings
from replication.runtime.actor import ActorScheduler
from replication.runtime.environment import Environment
from replication.snapshots.receiver import SnapshotTransfers
from replication.storage.log import GroupLog
from replication.storage.store import Store

INITIAL_REPLICA = 0
"""Placeholder id for the replica that this node was assigned when the group was created."""
_logger = structlog.get_logger("plait.node")

GROUP_BITS = 40
"""Low bits of a log id that hold the group id. The high bits hold the replica id, or 0 for an initial replica."""


class Machine(StateMachine, Protocol):
    """A state machine that keeps a reference to its Raft group."""

    def driven_by(self, group: Group) -> None:
        """Receive the Raft group. Called before any other method."""


class GroupRegistry:
    """Owns this node's Raft groups and connects them to storage and the peer links."""

    def __init__(
        self,
        environment: Environment,
        scheduler: ActorScheduler,
        store: Store,
        node_id: int,
        settings: RaftSettings,
        peers: Peers,
        kept_entries: KeptEntries,
        floors: Mapping[int, Floor],
        move_bytes_per_s: Callable[[], int | None] = lambda: None,
    ) -> None:
        """`move_bytes_per_s` returns the rate limit for copying data to new replicas, or None for no limit."""
        self.node_id = node_id
        self._environment = environment
        self._scheduler = scheduler
        self._store = store
        self._settings = settings
        self._partition_settings = replace(settings, paces_catch_up=True)
        self._peers = peers
        self.kept_entries = kept_entries
        self._floors = floors
        self.throttle = store.throttle
        self.throttle.move_bytes_per_s = move_bytes_per_s
        self.snapshots = SnapshotTransfers(
            environment,
            peers,
            self._log_in_use,
            _group_of,
            throttle=self.throttle,
            is_throttled=self._is_throttled,
        )
        self._open_log_ids: dict[int, int] = {}  # log id of the open replica, by group
        self._replicas: dict[int, tuple[int, ...]] = {}  # replicas with a local log, by group
        for group, replica in self.stored_replicas():
            self._replicas[group] = (*self.replicas_of(group), replica)
        self.opened: dict[int, Group] = {}
        """The open replicas, by group id."""
        self.on_missing: Callable[[int], None] = lambda group: None
        """Called with a group that is not open. An empty queue may stay closed at startup, and this opens it."""
        self.gate = ApplyGate()
        """Lets a backup pause the applying of entries in the groups."""
        self.space = SpaceGuard()
        self.is_starting = True
        """Whether the groups being opened may be older than this process."""
        self.is_being_copied: Callable[[int], bool] = lambda group: False
        """Returns whether a backup still reads a group's log. If so, its deletion waits for `drop_postponed`."""
        self._postponed_drops: dict[tuple[int, int], None] = {}
        self.leadership_log = LeadershipLog(alone=lambda: not peers.nodes_known())

    def find(self, group: int) -> Group | None:
        """Return a group's open replica. If there is none, call `on_missing` and return None."""
        replica = self.opened.get(group)
        if replica is None:
            self.on_missing(group)
        return replica

    def stored_replicas(self) -> list[tuple[int, int]]:
        """Return (Raft group id, replica id) of each log on disk. Initial replicas report INITIAL_REPLICA."""
        return sorted(split_log_id(log) for log in self._store.groups())

    def stored_groups(self) -> Collection[int]:
        return self._replicas.keys()

    def log_of(self, group: int, replica: int) -> GroupLog:
        """Return a replica's log, creating it if needed (the node may have crashed just after the assignment)."""
        log_id = _log_id(group, replica)
        if self._store.has(log_id):
            return self._store.log(log_id)
        _, stored_replica = split_log_id(log_id)  # `replica`, or INITIAL_REPLICA for an initial one
        self._replicas[group] = (*self.replicas_of(group), stored_replica)
        return self._store.create(log_id)

    def replicas_of(self, group: int) -> list[int]:
        """Return the ids of a Raft group's replicas on this disk. An initial replica reports INITIAL_REPLICA."""
        return list(self._replicas.get(group, ()))

    async def open(
        self, group: int, replica: int, machine: Machine, members: Membership | None, *, eager: bool
    ) -> None:
        """Recover a replica from its log and start Raft.

        `members` is the initial membership, or None for a replica added later. An `eager` replica tries to become
        the leader if there is none.
        """
        environment = self._environment
        # A CommandReplica holds the catalogue, a coordinator or the Redis strings. Other machines are partitions.
        settings = self._settings if isinstance(machine, CommandReplica) else self._partition_settings
        log = self.log_of(group, replica)
        # A group that began with only this replica would begin again, empty, without asking any other.
        if self.is_starting and members is not None and len(members.members()) == 1:
            self._store.suspect_loss(log)
        opened = Group(
            self._scheduler,
            group,
            replica,
            log,
            machine,
            environment.tasks,
            environment.random,
            self._peers,
            self.snapshots,
            # Send followers the metadata's commit index at once, because their clients wait for each change.
            replace(settings, pushes_commit=True) if group == METADATA_GROUP else settings,
            self._on_role_change,
            self.throttle,
            essential=isinstance(machine, CommandReplica),
            gate=self.gate,
            space=self.space,
        )
        machine.driven_by(opened)
        self._open_log_ids[group] = _log_id(group, replica)
        self.opened[group] = opened
        await opened.open(members, eager=eager, floor=self._floors.get(group, NO_FLOOR))
        if opened.core is not None:
            opened.core.may_discard = partial(self.kept_entries.may_discard, opened, log)
        if not opened.stopped:
            self._peers.add(opened)

    def _on_role_change(self, group: Group, change: RoleChange) -> None:
        self.leadership_log.on_role_change(group, change)
        if group.core is not None and group.core.contradicted:
            self.kept_entries.on_contradicted(group)

    def unregister(self, group: int) -> None:
        """Stop routing Raft messages to a group's local replica, but keep its data on disk."""
        self._peers.remove(group)
        self._open_log_ids.pop(group, None)
        self.opened.pop(group, None)
        self.leadership_log.forget(group)

    def drop(self, group: int, replica: int) -> None:
        """Unregister a replica and delete its data. `replica` may be INITIAL_REPLICA."""
        assert group != METADATA_GROUP, "the catalogue's log must never be deleted"
        log_id = _log_id(group, replica)
        if self._open_log_ids.get(group) == log_id:
            self.unregister(group)
        if self.is_being_copied(group):
            self._postponed_drops[group, replica] = None
            return
        assert self._open_log_ids.get(group) != log_id, "a log in use must not be deleted"
        _, dropped = split_log_id(log_id)  # `replica`, or INITIAL_REPLICA for an initial one
        others = tuple(stored for stored in self._replicas.pop(group, ()) if stored != dropped)
        if others:
            self._replicas[group] = others
        if self._store.has(log_id):  # there is no log if the topic was deleted before it was opened
            self._store.delete(log_id, partial(_on_dropped, group))

    async def set_aside(self, replica: Group) -> None:
        """Keep a copy of a closed replica's log for inspection, and then delete the log."""
        _logger.error("replica of a diverged catalogue is set aside", group=replica.group)
        log = self.log_of(replica.group, replica.replica)
        try:
            await log.keep_copy(replica.group, replica.applied_index, state=None)
        except PlaitError as error:
            _logger.error("replica is not set aside", group=replica.group, why=error.message)
        else:
            self.drop(replica.group, replica.replica)

    def was_dropped(self, group: int, replica: int) -> bool:
        """Return whether this node has deleted a replica's log. Its id must then never serve again."""
        return self._store.was_deleted(_log_id(group, replica)) or (group, replica) in self._postponed_drops

    def drop_postponed(self) -> None:
        postponed = self._postponed_drops
        self._postponed_drops = {}
        for group, replica in postponed:
            self.drop(group, replica)

    def _is_throttled(self, group: int, node: int) -> bool:
        """Return whether replication of `group` to `node` is throttled because that replica is new."""
        opened = self.opened.get(group)
        if opened is None:
            return False
        return any(
            member_node == node and opened.is_throttled(replica)
            for replica, member_node in opened.membership.members().items()
        )

    def _log_in_use(self, group: int) -> GroupLog | None:
        log_id = self._open_log_ids.get(group)
        return self._store.log(log_id) if log_id is not None and self._store.has(log_id) else None


def initial_membership(assignment: Assignment, replica: Replica) -> Membership | None:
    """Return a group's initial membership, or None for a later replica, which learns it from the leader."""
    if not assignment.is_initial(replica.replica):
        return None
    voters = {member.replica: member.node for member in assignment.initial if member.votes}
    learners = {member.replica: member.node for member in assignment.initial if not member.votes}
    return Membership(voters, learners)


def _log_id(group: int, replica: int) -> int:
    if group == METADATA_GROUP or replica <= INITIAL_REPLICAS_MAX:  # later replicas have higher ids
        return group
    return (replica << GROUP_BITS) | group


def split_log_id(log: int) -> tuple[int, int]:
    """Return the Raft group and the replica id of a log. An initial replica reports INITIAL_REPLICA."""
    return log & ((1 << GROUP_BITS) - 1), log >> GROUP_BITS


def _group_of(log: GroupLog) -> int:
    group, _ = split_log_id(log.group)
    return group


def _on_dropped(group: int, error: Exception | None) -> None:
    if error is not None:
        _logger.error("group's data could not be deleted", group=group, error=str(error))
