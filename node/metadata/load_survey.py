"""Collects the size and the traffic of each partition for the controller.

The controller asks each host's first shard, which asks the others. Nothing is stored or replicated.

A host's id is the node id of its first shard. The controller uses the survey to move replicas away from full
disks, and leaderships away from busy cores.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

from msgspec import Struct, msgpack

from cluster.catalogue.machine import METADATA_GROUP, Catalogue
from cluster.placement.leaders import choose_leader
from cluster.placement.usage import Margin, Survey, Usage
from node.locality.traffic import Activity
from node.raft_groups.registry import split_log_id
from plait.wire.errors import PlaitError
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.pacing import Pacer, paced
from replication.runtime.peer_messages import Message, parse
from replication.runtime.promise import Promise, spawn
from replication.storage.store import Store

CHANNEL = "load"
SHARD_TIMEOUT_MS = 1_000
HOST_TIMEOUT_MS = 2_000
NEGLIGIBLE_BYTES = 16 * 1024
DISK_MARGIN = 0.03, 0.10
"""The smallest and the largest margin by which a host's disk use may exceed the mean.

Both are fractions of the host's space for logs.
"""
TRAFFIC_MARGIN = 10.0, math.inf
"""The same bounds for traffic, in requests per second."""
BUSY_PERCENT = 50
"""A node that uses less of its core keeps its leaderships, however idle the others are."""


class AskLoad(Message):
    """The response's payload is `Reports` as MessagePack."""

    whole_host: bool
    """Whether to include the host's other shards."""


class NodeReport(Struct, frozen=True):
    free_bytes: int
    """The free space above the threshold at which publishes stop."""
    file_bytes: int
    """The size of the node's log files. It includes deleted and moved data, until compaction frees that."""
    stored_bytes: dict[int, int]
    """The size of each Raft group's replica on this node, unless it is negligible."""
    activity: Activity


Reports = dict[int, NodeReport]
"""By node id."""


class LoadSurvey:
    def __init__(self, peers: Peers, catalogue: Catalogue, store: Store) -> None:
        self.activity: Callable[[], Activity] = Activity
        """Returns this node's traffic and CPU use. The default, an empty `Activity`, is replaced once the node
        serves partitions.
        """
        self._peers = peers
        self._node_id = peers.identity.node_id
        self._clock = peers.environment.clock
        self._catalogue = catalogue
        self._store = store
        peers.serve(CHANNEL, self._serve)

    def take(self, previous: Survey, percent: int) -> Promise[Survey]:
        """Survey all hosts. `percent` is the imbalance that the cluster's settings tolerate."""
        return spawn(self._peers.environment.tasks, "load survey", self._take(previous, percent))

    async def _take(self, previous: Survey, percent: int) -> Survey:
        hosts = [host.node_id for host in self._catalogue.hosts()]
        reports = await self._ask(hosts, whole_host=True)
        reports |= await self._report(whole_host=True)  # this host, which `_ask` skips
        # The active nodes that have answered.
        active = {node.node_id for node in self._catalogue.nodes() if node.state == "active"} & reports.keys()
        disks = await self._disks(reports, active, Margin(percent, *DISK_MARGIN))
        cores = await self._cores(reports, active, Margin(percent, *TRAFFIC_MARGIN))
        # The controller acts only on an overload that lasts, so count the surveys in a row that have shown it.
        disks.count_survey(previous.disks, hosts)
        busy = [node for node in active if reports[node].activity.cpu_percent >= BUSY_PERCENT]
        cores.count_survey(previous.cores, busy)
        return Survey(disks, cores)

    async def _disks(self, reports: Reports, active: set[int], margin: Margin) -> Usage:
        """Sum the partitions' sizes by host.

        A replica counts on the host to which the catalogue assigns it, even if its data has not moved there yet.
        Otherwise the old host would still look full, and the controller would start another move.
        """
        sizes: dict[int, int] = {}  # by Raft group: the size of its largest replica
        pacer = Pacer(self._clock)
        for report in reports.values():
            async for group, size_bytes in pacer.each(report.stored_bytes.items()):
                sizes[group] = max(size_bytes, sizes.get(group, 0))
        used: dict[int, int] = defaultdict(int)
        async for group, size_bytes in pacer.each(sizes.items()):
            if assignment := self._catalogue.assignment(group):
                for node in assignment.nodes:
                    used[self._catalogue.host_of(node)] += size_bytes
        capacities = self._capacities(reports, active)
        for host, capacity in capacities.items():
            # A disk without free space counts as full, even if other programs' files have filled it.
            if not reports[host].free_bytes:
                used[host] = max(used[host], capacity)
        return Usage(sizes, used, capacities, margin)

    def _capacities(self, reports: Reports, active: set[int]) -> dict[int, int]:
        """A host's capacity is its free space plus its logs, so other files on the disk make it smaller."""
        capacities = {}
        for host in self._catalogue.hosts():
            shards = [shard.node_id for shard in self._catalogue.shards_of(host.node_id)]
            if active.issuperset(shards):
                file_bytes = sum(reports[node].file_bytes for node in shards)
                capacities[host.node_id] = 1 + file_bytes + reports[host.node_id].free_bytes  # never 0
        return capacities

    async def _cores(self, reports: Mapping[int, NodeReport], active: set[int], margin: Margin) -> Usage:
        """Sum the partitions' request rates by the node that would lead them if all nodes were healthy."""
        movable: dict[int, float] = {}  # requests per second by Raft group, if the controller can move them
        used: dict[int, float] = defaultdict(float)  # requests per second by node
        pacer = Pacer(self._clock)
        for report in reports.values():
            async for group, rate in pacer.each(report.activity.requests_per_s.items()):
                goals = self._catalogue.leader_goals(group)
                if goals is None:
                    continue
                used[choose_leader(goals, is_healthy=lambda node: True)] += rate
                # The controller moves traffic by changing preferred leaders. A `home` (a host near the clients)
                # or a pinned rack overrides those, so it cannot move such a partition's traffic.
                if goals.home is None and goals.pinned_rack is None:
                    movable[group] = movable.get(group, 0) + rate
        capacities = dict.fromkeys(active, 1)  # each node has one core
        return Usage(movable, used, capacities, margin)

    async def _ask(self, nodes: Iterable[int], whole_host: bool) -> Reports:
        timeout_ms = HOST_TIMEOUT_MS if whole_host else SHARD_TIMEOUT_MS
        others = [node for node in nodes if node != self._node_id]
        reports: Reports = {}
        head = AskLoad(whole_host).to_head()
        calls = [self._peers.call(node, CHANNEL, head, timeout_ms=timeout_ms) for node in others]
        for call in calls:
            with suppress(PlaitError):
                _, payload = await call.wait()
                reports |= msgpack.decode(payload, type=Reports)
        return reports

    async def _report(self, whole_host: bool) -> Reports:
        shards = self._catalogue.shards_of(self._node_id) if whole_host else []
        reports = await self._ask([shard.node_id for shard in shards], whole_host=False)
        stored_bytes = {}
        async for log_id in paced(self._clock, list(self._store.groups())):
            group, _ = split_log_id(log_id)
            if group != METADATA_GROUP and self._store.has(log_id):
                log = self._store.log(log_id)
                size_bytes = log.tail.size_bytes + sum(section.stored_bytes for section in log.sections)
                if size_bytes > NEGLIGIBLE_BYTES:
                    stored_bytes[group] = size_bytes
        free_bytes = self._store.metrics(self._clock.monotonic_ns()).free_bytes - self._store.low_space_bytes
        # Each figure omits something: the segment files lack the logs' newest entries (their tails), and
        # `stored_bytes` lacks deleted data. Take the larger.
        file_bytes = max(self._store.segment_bytes, sum(stored_bytes.values()))
        reports[self._node_id] = NodeReport(max(0, free_bytes), file_bytes, stored_bytes, self.activity())
        return reports

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        request = parse(head, AskLoad) or AskLoad(whole_host=False)
        pending = spawn(self._peers.environment.tasks, "load report", self._report(request.whole_host))
        return pending.map(lambda reports: ([], [msgpack.encode(reports)]))
