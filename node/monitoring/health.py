"""Liveness and readiness checks.

They work before the node is open: a node that waits for a quorum is live, and reports its startup stage.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from node.metadata.floor import why_below_floor
from node.monitoring.setup import NodeSetup
from plait.wire.addresses import join_address

if TYPE_CHECKING:
    from node.metadata.service import Metadata
    from node.slow_hosts.judgement import Slowness
    from replication.peers.peers import Peers
    from replication.storage.store import Store

RECOVERING = "recovering what is in the data directory"
CONNECTING = "meeting the other nodes"
REGISTERING = "registering with the cluster, which needs a majority of its nodes"
OPENING = "opening the partitions"
LISTENING = "opening its listeners"
SERVING = "serving"
STOPPING = "stopping"
HUNG_DISK = "the disk of this node is hung: writes to it do not complete"


class Health:
    """Health state, which the node fills in as it starts."""

    def __init__(self, *, is_listening: bool = True) -> None:
        self._stage = RECOVERING
        self.is_listening = is_listening
        """Whether every listener accepts clients. The listeners open after the node has started."""
        self.store: Store | None = None
        self.peers: Peers | None = None
        self.metadata: Metadata | None = None
        self.catching_up = ""
        """Why the replicas have not caught up since startup. Empty once they have."""
        self.copy_waits: Callable[[], str] = lambda: ""
        """Returns what a node on a copy of its data directory waits for, if anything."""
        self.slowness: Callable[[], Slowness | None] = lambda: None
        """Returns why this host counts as slow and has given up its leaderships, if it does."""
        self.setup = NodeSetup()
        """What the node has found by checking itself. A problem there is no reason to be unready."""
        self.of_shards: Callable[[], Awaitable[tuple[list[str], list[str]]]] | None = None
        """Returns the liveness and readiness failures of the host's other shards."""

    @property
    def stage(self) -> str:
        return LISTENING if self._stage == SERVING and not self.is_listening else self._stage

    @stage.setter
    def stage(self, stage: str) -> None:
        self._stage = stage

    async def of_host(self) -> tuple[list[str], list[str]]:
        """Return the liveness and readiness failures of this node and of the host's other shards."""
        not_live: list[str] = []
        not_ready: list[str] = []
        if self.of_shards is not None:
            not_live, not_ready = await self.of_shards()
        return self.liveness_failures() + not_live, self.readiness_failures() + not_ready

    def liveness_failures(self) -> list[str]:
        """Return the reasons why the process cannot continue. The list is empty if it is healthy."""
        failed = self.store.failure if self.store is not None else ""
        return [f"the write-ahead log has failed: {failed}"] if failed else []

    def readiness_failures(self) -> list[str]:
        """Return the reasons why the node cannot serve requests. The list is empty if it is ready."""
        failures = self.liveness_failures()
        if self.store is not None and self.store.watchdog.hung:
            failures.append(HUNG_DISK)
        if self.stage != SERVING:
            failures.append(f"this node is {self.stage}")
        if copy_waits := self.copy_waits():
            failures.append(copy_waits)
        if self.stage in (CONNECTING, REGISTERING):  # the status cannot show these until the node has joined
            failures += [f"{problem.cause}; {problem.fix}" for problem in self.setup.problems]
            if below_floor := self.why_below_floor():
                failures.append(below_floor)
            refusals = self.peers.refusals if self.peers is not None else {}
            failures += [f"no link to node {node}: {refusal}" for node, refusal in refusals.items()]
        if self.stage in (SERVING, REGISTERING, OPENING):
            failures += self._catalogue_failures()
        if self.stage == SERVING and self.catching_up:
            failures.append(self.catching_up)
        return failures

    def why_below_floor(self) -> str:
        return "" if self.metadata is None else why_below_floor(self.metadata.catalogue)

    def reasons_to_avoid(self) -> list[str]:
        """Return why clients would be served faster by another host. That is no reason to be unready."""
        slowness = self.slowness()
        if slowness is None or not slowness.delays_clients:
            return []
        return [f"this host is slow: {slowness.describe()}"]

    def missing_nodes(self) -> dict[int, str]:
        """Return the peer address, or "" if it is unknown, of each node that this one cannot reach."""
        if self.peers is None:
            return {}
        missing = {}
        for node in self.peers.nodes_known():
            link = self.peers.link(node)
            if not link.up:
                missing[link.node] = join_address(*link.address) if link.address else ""
        return missing

    def has_majority(self) -> bool:
        """Return whether this node can reach a majority of the catalogue's voters."""
        group = self.metadata.replica.group if self.metadata is not None else None
        return group is not None and self.peers is not None and group.has_quorum(self.peers.is_up)

    def details(self) -> dict[str, Any]:
        """Return the startup stage and, once known, the node's identity, catalogue leader and missing nodes."""
        metadata = self.metadata
        if metadata is None:
            return {"stage": self.stage}
        return {
            "stage": self.stage,
            "cluster_id": metadata.cluster_id,
            "node_id": metadata.node_id,
            "incarnation": metadata.incarnation,
            "catalogue_leader": metadata.leader,
            "missing_nodes": list(self.missing_nodes()),
        }

    def _catalogue_failures(self) -> list[str]:
        """Return the reasons why the catalogue is unavailable. A node cannot serve without it."""
        metadata = self.metadata
        if metadata is None:
            return ["the catalogue is not open yet"]
        if metadata.replica.failure:
            return [f"the catalogue cannot be served here: {metadata.replica.failure}"]
        if metadata.is_being_rebuilt:
            return ["this node's copy of the catalogue differs or is damaged, and is being rebuilt"]
        leader = metadata.leader
        if not leader:
            return ["no leader of the catalogue is known here: a majority of the nodes may be missing"]
        if leader != metadata.node_id and self.peers is not None and not self.peers.is_up(leader):
            return [f"node {leader}, which leads the catalogue, is unreachable"]
        if not self.has_majority():
            return ["a majority of the nodes that replicate the catalogue is unreachable"]
        if leader == metadata.node_id and not metadata.replica.ready:
            return ["this node leads the catalogue and is still replaying its log"]
        return []
