"""Disk alarms: each node reports its disk pressure to every peer, and again after a reconnect.

A node that is low on space gives up its leaderships (node/raft_groups/preferred_leader.py). A partition blocks
publishes while no majority of its replicas has space (cluster/admission/partition.py). A node whose disk hangs
*withdraws* from replication: it exchanges no Raft messages, so its groups elect other leaders.

Rule: a node withdraws only if a majority of the hosts that are up remains without it.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from functools import partial
from typing import Any, Literal

import structlog

from cluster.admission.disk_pressure import DiskPressure, at_least
from cluster.admission.limits import NodePressure, Storage
from plait.wire.errors import BadRequest
from replication.group.driver import Group
from replication.peers.channels import ReceivedResponse, Response
from replication.peers.peers import Peers
from replication.runtime.environment import NS_PER_MS
from replication.runtime.peer_messages import Message, acknowledged, parse
from replication.runtime.promise import Promise

CHANNEL = "space"
"""Peer channel for disk pressure reports."""
REPORT_TIMEOUT_MS = 1_000
"""Timeout and retry interval of a disk pressure report."""

_logger = structlog.get_logger("plait.node")


class DiskReport(Message):
    level: Storage
    """How short of space the sender's disk is: "none", "low" or "critical"."""


class HungDiskReport(DiskReport):
    """Also says that the sender has withdrawn from replication."""

    state: Literal["withdrawn"]


class DiskAlarms:
    """Broadcasts this node's disk pressure and records that of its peers."""

    def __init__(
        self,
        peers: Peers,
        pressure: NodePressure,
        changed: Callable[[], None],
        other_hosts: Callable[[Iterable[int]], list[int]] = list,
    ) -> None:
        """`changed` is called when any node's disk pressure changes.

        A host may run several nodes. `other_hosts` reduces a list of peers to one node for each other host.
        """
        self._peers = peers
        self._other_hosts = other_hosts
        self._pressure = pressure
        self._changed = changed
        self._local = DiskPressure()
        self._acknowledged: dict[int, DiskReport] = {}
        """The report that each peer last acknowledged."""
        self._sent_ns: dict[int, int] = {}
        """Send time of the unacknowledged report to each peer."""
        self._known_to_all: DiskReport | None = None
        """The report that every peer has acknowledged, if there is one."""
        peers.serve(CHANNEL, self._on_report)
        peers.on_node.append(self._node_changed)

    @property
    def is_low(self) -> bool:
        return self._local.level != "none"

    def has_space(self, node: int) -> bool:
        return node not in self._pressure.peer_disk_pressure

    def nodes_without_space(self) -> list[int]:
        own = [self._peers.identity.node_id] if self.is_low else []
        return sorted([*own, *self._pressure.peer_disk_pressure])

    def update(self, now_ns: int, storage: Storage, hung: bool = False, backlogged: bool = False) -> None:
        """Record the local disk's state and report it to peers that are out of date. Called periodically."""
        peers = self._peers
        peers.drops_entries = backlogged  # too many entries wait for the disk; leaders resend dropped ones
        should_withdraw = hung and self._others_can_serve()
        if should_withdraw != peers.has_withdrawn:
            peers.set_withdrawn(peers.identity.node_id, should_withdraw)
            _logger.warning("withdrew from replication" if peers.has_withdrawn else "rejoined replication")
        if self._local.update(now_ns, storage):
            _logger.info("disk space of this node changed", space=self._local.level)
            self._changed()
        if self._pressure.peer_disk_pressure:
            self._forget_removed()
        level = self._local.level
        report = HungDiskReport(level, "withdrawn") if peers.has_withdrawn else DiskReport(level)
        if report == self._known_to_all:
            return
        outdated = [node for node in peers.nodes_up() if self._acknowledged.get(node) != report]
        self._known_to_all = None if outdated else report
        for node in outdated:
            sent_ns = self._sent_ns.get(node)
            due = sent_ns is None or now_ns - sent_ns >= REPORT_TIMEOUT_MS * NS_PER_MS
            if due:
                self._report(node, now_ns, report)

    def _others_can_serve(self) -> bool:
        """Return whether a majority of the hosts that are up remains without this one, so that withdrawing helps.

        Hosts that are down are left out without waiting until they are declared dead. That needs the leader of the
        cluster's metadata, which may be this hung node.

        Too many nodes may withdraw at once, as when shared storage stalls. Then some must rejoin, but not all, so
        the higher node ids go first. For example, if nodes 2 and 3 of three have withdrawn, node 3 finds only node
        1 serving, and rejoins. Node 2 counts on that, finds a majority, and stays withdrawn.
        """
        peers = self._peers
        own = peers.identity.node_id
        up = peers.nodes_up()
        serving = []
        for node in up:
            would_rejoin_first = peers.has_withdrawn and node > own
            if node not in peers.withdrawn or would_rejoin_first:
                serving.append(node)
        hosts_up = len(self._other_hosts(up)) + 1  # with this one
        return 2 * len(self._other_hosts(serving)) > hosts_up

    def _forget_removed(self) -> None:
        known = self._peers.nodes_known()
        for node in [node for node in self._pressure.peer_disk_pressure if node not in known]:
            del self._pressure.peer_disk_pressure[node]
            self._changed()

    def _report(self, node: int, now_ns: int, report: DiskReport) -> None:
        self._sent_ns[node] = now_ns
        self._acknowledged.pop(node, None)  # the peer may get the report even if its response is lost
        pending = self._peers.call(node, CHANNEL, report.to_head(), timeout_ms=REPORT_TIMEOUT_MS)
        pending.then(partial(self._on_acknowledged, node, report))

    def _on_acknowledged(self, node: int, report: DiskReport, done: Promise[ReceivedResponse]) -> None:
        if done.error is None:  # otherwise `update` sends the report again
            self._acknowledged[node] = report
            self._known_to_all = None  # makes `update` check the peers again, since this report may be an old one
            self._sent_ns.pop(node, None)

    def _on_report(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        before = self._pressure.peer_disk_pressure.get(node, "none")
        report = parse(head, DiskReport, HungDiskReport)
        if report is None or report.level not in ("none", "low", "critical"):
            raise BadRequest(f"unknown disk pressure level {head!r:.60} on channel {CHANNEL}")
        withdrawn = isinstance(report, HungDiskReport)
        if report.level == "none":
            self._pressure.peer_disk_pressure.pop(node, None)
        else:
            self._pressure.peer_disk_pressure[node] = report.level
        if report.level != before:
            _logger.info("disk space of a node changed", node=node, space=report.level)
            self._changed()
        if withdrawn != (node in self._peers.withdrawn):
            _logger.warning("disk of a node is hung" if withdrawn else "node rejoined replication", node=node)
            self._peers.set_withdrawn(node, withdrawn)
            self._changed()
        return acknowledged()

    def _node_changed(self, node: int, up: bool) -> None:
        """Resend this node's disk pressure to a peer that went down or came up, since it may have restarted."""
        self._known_to_all = None
        self._acknowledged.pop(node, None)
        self._sent_ns.pop(node, None)


def quorum_disk_pressure(group: Group, pressure: NodePressure) -> Storage:
    """Return "critical" or "low" if every possible quorum includes a disk at least that full, otherwise "none"."""
    own_node = group.membership.members().get(group.replica, 0)

    def storage(node: int) -> Storage:
        return pressure.storage if node == own_node else pressure.peer_disk_pressure.get(node, "none")

    # A node that is down stores nothing, so the others' disks decide. Without a quorum, space is not the problem.
    down: Container[int] = group.core.down if group.core is not None else ()
    if not group.has_quorum(lambda node: node not in down):
        down = ()

    def has_quorum_below(level: Storage) -> bool:
        return group.has_quorum(lambda node: node not in down and not at_least(storage(node), level))

    if not has_quorum_below("critical"):
        return "critical"
    return "none" if has_quorum_below("low") else "low"
