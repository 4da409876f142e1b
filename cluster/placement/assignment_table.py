"""Replica assignments of all Raft groups, with load totals per node."""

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
"""Most groups have one of a few placements, so this many share their objects and their encoding."""


class Assignments:
    """Assignments by Raft group. Only the catalogue modifies them."""

    def __init__(self) -> None:
        self._by_group: dict[int, Assignment] = {}
        # Assignments rarely change, so their snapshot rows are cached.
        self._encoded: dict[int, bytes] = {}
        self._replicas: dict[int, int] = {}  # target replicas per node
        self._held: dict[int, int] = {}  # target and leaving replicas per node
        self._preferred: dict[int, int] = {}  # preferred leaderships per node
        self._unsettled: dict[int, None] = {}

    def get(self, group: int) -> Assignment | None:
        return self._by_group.get(group)

    def items(self) -> Iterator[tuple[int, Assignment]]:
        """Iterate over (group, assignment) pairs in creation order."""
        return iter(self._by_group.items())

    @property
    def unsettled(self) -> Collection[int]:
        """The Raft groups with a reassignment in progress."""
        return self._unsettled.keys()

    def replicas_on(self, node: int) -> int:
        """Count the replicas on a node, including those being removed."""
        return self._held.get(node, 0)

    def node_loads(self, nodes: Sequence[Node]) -> list[NodeLoad]:
        replicas, preferred, held = self._replicas, self._preferred, self._held
        return [
            NodeLoad(node, rack, replicas.get(node, 0), preferred.get(node, 0), held.get(node, 0))
            for node, rack in [(each.node_id, each.rack) for each in nodes]
        ]

    def put(self, group: int, assignment: Assignment) -> None:
        self._count(group, -1)
        self._by_group[group] = assignment
        self._count(group, 1)
        if assignment.settled:
            self._unsettled.pop(group, None)
        else:
            self._unsettled[group] = None
        self._encoded[group] = _encode(group, assignment)

    def release(self, groups: Sequence[int]) -> bool:
        """Give groups that an administrator placed back to rebalancing. Return whether there were any."""
        placed = [group for group in groups if self._by_group[group].requested]
        for group in placed:
            self.put(group, replace(self._by_group[group], requested=0, origin=None))
        return bool(placed)

    def set_home(self, group: int, host: int) -> bool:
        """Return whether that changed anything. A group that an administrator placed has no home."""
        assignment = self._by_group.get(group)
        if assignment is None or assignment.requested or assignment.home == host:
            return False
        self.put(group, replace(assignment, home=host))
        return True

    def drop(self, group: int) -> None:
        self._count(group, -1)
        del self._by_group[group], self._encoded[group]
        self._unsettled.pop(group, None)

    def _count(self, group: int, delta: int) -> None:
        assignment = self._by_group.get(group)
        if assignment is None:
            return
        target = assignment.nodes
        for node in target:
            self._replicas[node] = self._replicas.get(node, 0) + delta
        held = {*target, *(each.node for each in assignment.leaving)} if assignment.leaving else target
        for node in held:
            self._held[node] = self._held.get(node, 0) + delta
        if group:  # the metadata group has no preferred leader
            preferred = assignment.preferred
            self._preferred[preferred] = self._preferred.get(preferred, 0) + delta

    def encoded(self) -> list[bytes]:
        """Return each assignment encoded as CBOR, for the catalogue snapshot."""
        return list(self._encoded.values())

    def load(self, encoded: Sequence[bytes]) -> Steps[None]:
        """Fill an empty table from the result of `encoded`."""
        return for_each(encoded, lambda row: self.put(*_decode(row)))


def _encode(group: int, assignment: Assignment) -> bytes:
    row = _encode_for_group_0(assignment)  # one byte for the array's length, and one for the group
    return row[:1] + cbor2.dumps(group) + row[2:]


@lru_cache(maxsize=SHARED_MAX)
def _encode_for_group_0(assignment: Assignment) -> bytes:
    lists = (assignment.initial, assignment.target, assignment.leaving)
    row: list[Any] = [0, *([list(replica) for replica in each] for each in lists)]
    row += [assignment.next_replica, assignment.epoch, assignment.settled]
    needs_level_9 = assignment.home or assignment.reason
    if assignment.requested or needs_level_9:  # only from feature level 7 on
        row += [assignment.requested, assignment.origin]
    if needs_level_9:
        row += [assignment.home, assignment.reason]
    return cbor2.dumps(row, canonical=True)


def _decode(encoded: bytes) -> tuple[int, Assignment]:
    group, *row = cbor2.loads(encoded)
    initial, target, leaving = (_replicas(tuple(map(tuple, each))) for each in row[:3])
    next_replica, epoch, settled = row[3:6]
    requested, stored = row[6:8] or (0, None)
    origin = Origin(tuple(Placement(*each) for each in stored[0]), stored[1]) if stored else None
    return group, Assignment(initial, target, leaving, next_replica, epoch, settled, requested, origin, *row[8:])


@lru_cache(maxsize=SHARED_MAX)
def _replicas(rows: tuple[tuple[int, int, bool], ...]) -> tuple[Replica, ...]:
    return tuple(Replica(*row) for row in rows)
