"""Disk alarms: each node reports its disk pressure to every peer, and again after a reconnect.

A node that is low on space gives up its leaderships (node/groups/preferred_leader.py). A partition blocks
publishes while no majority of its replicas has space (cluster/admission/partition.py).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import structlog

from cluster.admission.disk_pressure import Scarcity, at_least
from cluster.admission.limits import NodePressure, Storage
from cluster.admission.rates import NS_PER_MS
from plait.wire.errors import BadRequest
from replication.group.driver import Group
from replication.peers.channels import Answer, Heard
from replication.peers.peers import Peers
from replication.runtime.actor import Promise

CHANNEL = "space"
"""Peer channel for disk pressure reports."""
TELL_MS = 1_000
"""Timeout and retry interval of a disk pressure report."""

_logger = structlog.get_logger("plait.node")


class Spaces:
    """Broadcasts this node's disk pressure and records that of its peers."""

    def __init__(self, peers: Peers, pressure: NodePressure, changed: Callable[[], None]) -> None:
        """`changed` is called when the disk pressure level of any node changes."""
        self._peers = peers
        self._pressure = pressure
        self._changed = changed
        self._own = Scarcity()
        self._told: dict[int, Storage] = {}
        """The level that each peer last acknowledged."""
        self._asked_ns: dict[int, int] = {}
        """Send time of the unacknowledged report to each peer."""
        peers.serve(CHANNEL, self._hear)
        peers.on_node.append(self._node_changed)

    @property
    def is_short(self) -> bool:
        """Whether this node is low on disk space."""
        return self._own.degree != "none"

    def may_take(self, node: int) -> bool:
        """Return whether a peer has no disk alarm."""
        return node not in self._pressure.scarce

    def look(self, now_ns: int, storage: Storage) -> None:
        """Record the local disk pressure and report it to peers that are out of date. Called periodically."""
        if self._own.look(now_ns, storage):
            _logger.info("disk space of this node changed", space=self._own.degree)
            self._changed()
        if self._pressure.scarce:
            self._forget_removed()
        for node in self._peers.nodes_up():
            asked_ns = self._asked_ns.get(node)
            rested = asked_ns is None or now_ns - asked_ns >= TELL_MS * NS_PER_MS
            if rested and self._told.get(node) != self._own.degree:
                self._tell(node, now_ns)

    def _forget_removed(self) -> None:
        known = self._peers.nodes_known()
        for node in [node for node in self._pressure.scarce if node not in known]:
            del self._pressure.scarce[node]
            self._changed()

    def _tell(self, node: int, now_ns: int) -> None:
        self._asked_ns[node] = now_ns
        degree = self._own.degree
        asked = self._peers.ask(node, CHANNEL, [degree], timeout_ms=TELL_MS)
        asked.then(partial(self._heard, node, degree))

    def _heard(self, node: int, degree: Storage, done: Promise[Heard]) -> None:
        if done.error is None:  # otherwise `update` sends the report again
            self._told[node] = degree
            self._asked_ns.pop(node, None)

    def _hear(self, node: int, head: list[Any], payload: memoryview) -> Promise[Answer]:
        before = self._pressure.scarce.get(node, "none")
        match head:
            case ["none"]:
                self._pressure.scarce.pop(node, None)
            case ["low" | "critical" as degree]:
                self._pressure.scarce[node] = degree
            case _:
                raise BadRequest(f"unknown disk pressure level {head!r:.60} on channel {CHANNEL}")
        if head[0] != before:
            _logger.info("disk space of a node changed", node=node, space=head[0])
            self._changed()
        answer: Promise[Answer] = Promise()
        answer.resolve(([], ()))
        return answer

    def _node_changed(self, node: int, up: bool) -> None:
        """Schedule a new report to a peer that may have restarted. The peer's own last report stays valid."""
        self._told.pop(node, None)
        self._asked_ns.pop(node, None)


def replicas_storage(group: Group, pressure: NodePressure) -> Storage:
    """Return the lowest disk pressure level that a majority of the group's replicas do not exceed."""
    own = group.membership.members().get(group.replica, 0)

    def storage(node: int) -> Storage:
        return pressure.storage if node == own else pressure.scarce.get(node, "none")

    if not group.has_quorum(lambda node: not at_least(storage(node), "critical")):
        return "critical"
    return "none" if group.has_quorum(lambda node: not at_least(storage(node), "low")) else "low"
