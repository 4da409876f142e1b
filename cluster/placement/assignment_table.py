"""Replica assignments of all Raft groups, with load totals per node.

The table is part of the catalogue.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import lru_cache
from typing import Any

import cbor2
from msgspec.structs import replace

from cluster.model.nodes import Node
from cluster.model.table_loading import for_each
from cluster.placement.assignment import Assignment, Origin, Placement, Replica
from cluster.placement.placer import NodeLoad
from replication.machine.interface import Steps

SHARED_MAX = 1_024
"""Size of the caches below. Most groups have one of a few placements, and share its objects and its encoding."""


class Assignments:
    """Assignments by Raft group. Only the catalogue modifies them."""

    def __init__(self) -> None:
        self._by_group: dict[int, Assignment] = {}
        # Assignments rarely change, so their snapshot rows are cached.
        self._encoded: dict[int, bytes] = {}
        self._replicas: dict[int, int] = {}  # target replicas per node
        self._held: dict[int, int] = {}  # target and leaving replicas per node
        self._preferred: dict[int, int] = {}  # preferred leaderships per node
        self._moving: dict[int, None] = {}

    def get(self, group: int) -> Assignment | None:
        return self._by_group.get(group)

    def items(self) -> Iterator[tuple[int, Assignment]]:
        """Iterate over (group, assignment) pairs in creation order."""
        return iter(self._by_group.items())

    @property
    def moving(self) -> Collection[int]:
        """The Raft groups with a reassignment in progress."""
        return self._moving.keys()

    def replicas_on(self, node: int) -> int:
        """Count the replicas on a node, including those being removed."""
        return self._held.get(node, 0)

    def node_loads(self, nodes: Sequence[Node]) -> list[NodeLoad]:
        return [
            NodeLoad(
                node.node_id,
                node.rack,
                replicas=self._replicas.get(node.node_id, 0),
                preferred=self._preferred.get(node.node_id, 0),
                held=self._held.get(node.node_id, 0),
            )
            for node in nodes
        ]

    def put(self, group: int, assignment: Assignment) -> None:
        self._count(group, delta=-1)  # subtracts the old assignment, if there is one
        self._by_group[group] = assignment
        self._count(group, delta=1)
        if assignment.is_moving:
            self._moving[group] = None
        else:
            self._moving.pop(group, None)
        self._encoded[group] = _encode(group, assignment)

    def release(self, groups: Sequence[int]) -> bool:
        """Let the rebalancer move those groups again that an administrator has placed by hand.

        Such a group has a nonzero `requested`, and `origin` may hold its placement from before that move. Return
        whether there were any.
        """
        placed = [group for group in groups if self._by_group[group].requested]
        for group in placed:
            self.put(group, replace(self._by_group[group], requested=0, origin=None, displaced=()))
        return bool(placed)

    def set_home(self, group: int, host: int) -> bool:
        """Set the host near a group's clients, and return whether it changed.

        The call is ignored for a group that an administrator placed.
        """
        assignment = self._by_group.get(group)
        if assignment is None or assignment.requested or assignment.home == host:
            return False
        self.put(group, replace(assignment, home=host))
        return True

    def drop(self, group: int) -> None:
        self._count(group, delta=-1)
        del self._by_group[group], self._encoded[group]
        self._moving.pop(group, None)

    def _count(self, group: int, delta: int) -> None:
        """Add a group's present assignment to the totals per node (`delta` 1), or subtract it (-1)."""
        assignment = self._by_group.get(group)
        if assignment is None:
            return
        target = assignment.nodes
        for node in target:
            self._replicas[node] = self._replicas.get(node, 0) + delta
        # A node with both a target and a leaving replica counts once. Usually none is leaving, so skip the set.
        held = {*target, *(replica.node for replica in assignment.leaving)} if assignment.leaving else target
        for node in held:
            self._held[node] = self._held.get(node, 0) + delta
        if group != 0:  # group 0, which replicates the catalogue, has no preferred leader
            preferred = assignment.preferred
            self._preferred[preferred] = self._preferred.get(preferred, 0) + delta

    def encoded(self) -> list[bytes]:
        """Return each assignment encoded as CBOR, for the catalogue snapshot."""
        return list(self._encoded.values())

    def load(self, encoded: Sequence[bytes]) -> Steps[None]:
        """Fill an empty table from the result of `encoded`."""
        return for_each(encoded, lambda row: self.put(*_decode(row)))


def _encode(group: int, assignment: Assignment) -> bytes:
    """Encode the CBOR array [group, *fields]. For speed, the group is spliced into a cached row."""
    row = _encode_for_group_0(assignment)
    array_header = row[:1]
    fields = row[2:]  # after the one byte that encodes group 0
    return array_header + cbor2.dumps(group) + fields


@lru_cache(maxsize=SHARED_MAX)
def _encode_for_group_0(assignment: Assignment) -> bytes:
    row: list[Any] = [0]  # a placeholder for the group, so that equal assignments share a cache entry
    for replicas in (assignment.initial, assignment.target, assignment.leaving):
        row.append([list(replica) for replica in replicas])
    row += [assignment.next_replica, assignment.epoch, not assignment.is_moving]
    has_later_fields = assignment.home or assignment.reason or assignment.displaced
    # The further fields are stored only when in use. Fields are found by position, so a row with later ones must
    # also have the earlier ones.
    if assignment.requested or has_later_fields:
        row += [assignment.requested, _encode_origin(assignment.origin)]
    if has_later_fields:
        row += [assignment.home, assignment.reason]
    if assignment.displaced:
        row.append(assignment.displaced)
    return cbor2.dumps(row, canonical=True)


def _encode_origin(origin: Origin | None) -> list[Any] | None:
    if origin is None:
        return None
    return [origin.placements, origin.requested, *origin.displaced]


def _decode(encoded: bytes) -> tuple[int, Assignment]:
    group, initial, target, leaving, next_replica, epoch, is_complete, *newer_fields = cbor2.loads(encoded)
    requested = 0
    origin = None
    home = 0
    reason = ""
    displaced: tuple[int, ...] = ()
    if newer_fields:
        requested, stored_origin, *newer_fields = newer_fields
        if stored_origin:
            stored_placements, requested_before, *displaced_before = stored_origin
            placements = tuple(Placement(node, votes) for node, votes in stored_placements)
            origin = Origin(placements, requested_before, tuple(displaced_before))
    if newer_fields:
        home, reason, *newer_fields = newer_fields
    if newer_fields:
        displaced = tuple(newer_fields[0])
    return group, Assignment(
        _decode_replicas(initial),
        _decode_replicas(target),
        _decode_replicas(leaving),
        next_replica,
        epoch,
        not is_complete,
        requested,
        origin,
        home,
        reason,
        displaced,
    )


def _decode_replicas(rows: list[Any]) -> tuple[Replica, ...]:
    hashable_rows = tuple(map(tuple, rows))
    return _replicas(hashable_rows)


@lru_cache(maxsize=SHARED_MAX)
def _replicas(rows: tuple[tuple[int, int, bool], ...]) -> tuple[Replica, ...]:
    return tuple(Replica(*row) for row in rows)
