"""Collects the data for `plait cluster status` by querying all nodes in parallel.

The node list comes from the local catalogue, and the stats may be a second old.

The status lists hosts. The reports of a host's shards are merged.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from typing import Any

import cbor2
import trio
from msgspec import convert, to_builtins
from msgspec.structs import replace

from cluster.admission.disk_pressure import at_least
from cluster.admission.limit_log import LimitLog
from cluster.admission.limits import NodePressure
from cluster.catalogue.machine import Catalogue
from cluster.model.nodes import Node
from node.comparison.report import describe_comparisons
from node.metadata.coordinator_count import count_coordinators
from node.metadata.host import other_hosts
from node.monitoring import metrics
from node.monitoring.health import HUNG_DISK, Health
from node.monitoring.hosts import host_status
from node.monitoring.moves import count_drained_replicas, describe_moves, take_leader_moves
from node.monitoring.partition_health import (
    CaughtUp,
    LeaderHealth,
    Leaderships,
    PartitionHealth,
    caught_up,
    find_needed_hosts,
)
from node.monitoring.prometheus import MetricsPage
from node.monitoring.setup import LISTED_PROBLEMS, NodeSetup, Problem, Unreachable, find_problems
from node.monitoring.totals import PartitionSum, ReplicaSum
from node.raft_groups.leader_moves import LeaderMoves
from node.raft_groups.outages import partition_name
from node.raft_groups.registry import GroupRegistry
from node.replicas import Replicas
from plait.version import __version__
from plait.wire.errors import BadRequest, PlaitError
from replication.group.driver import Group
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.environment import NS_PER_MS, Environment
from replication.runtime.pacing import paced
from replication.runtime.peer_messages import Message, parse
from replication.runtime.promise import Promise, resolved
from replication.storage.store import Store

CHANNEL = "status"
"""Peer channel for status requests."""
STATUS_MS = 2_000
"""Timeout after which a node is reported as unreachable."""
CACHE_MS = 500
"""How long a node caches its own status."""
LAGGING_PARTITIONS = 20
"""Maximum under-replicated partitions that one node lists. The total is always reported."""
LISTED_PARTITIONS = 30
"""Maximum lagging replicas listed across all nodes."""
LISTED_UNREACHABLE = 20
REFUSAL_CHARACTERS_MAX = 400
SETUP_MS = 500
"""How long a scrape waits for another node's report on its set-up."""
LINKING_MS = 5_000
"""For how long after its start a node may lack links without reporting that."""


class AskStatus(Message):
    """The response is NodeStatus."""

    TAG = "facts"


class NodeStatus(Message):
    """The payload is the node's `Leaderships` as CBOR."""

    IGNORES_EXTRA = True
    status: dict[str, Any]
    """The result of `StatusService.local`."""


class AskSetup(Message):
    """The response is SetupReport."""

    TAG = "setup"


class SetupReport(Message):
    IGNORES_EXTRA = True
    setup: dict[str, Any]


class StatusService:
    """Reports this node's status to peers and collects theirs."""

    def __init__(
        self,
        environment: Environment,
        health: Health,
        catalogue: Catalogue,
        peers: Peers,
        groups: GroupRegistry,
        replicas: Replicas,
        store: Store,
        limits: LimitLog,
        pressure: NodePressure,
        leader_moves: LeaderMoves,
    ) -> None:
        self._clock = environment.clock
        self._memory = environment.memory
        self._tasks = environment.tasks
        self._health = health
        self._catalogue = catalogue
        self._peers = peers
        self._groups = groups
        self._replicas = replicas
        self._store = store
        self._limits = limits
        self._pressure = pressure
        self._leader_moves = leader_moves
        self._began_ns = environment.clock.monotonic_ns()
        self._lock = trio.Lock()
        self._cached: dict[str, Any] = {}
        self._cached_ns = 0
        self._led: Leaderships = {}  # the groups that this node leads; refreshed together with `_cached`
        peers.serve(CHANNEL, self._serve)

    async def cluster(self) -> dict[str, Any]:
        """Return every host's catalogue entry, merged with the status that its nodes report."""
        own = self._groups.node_id
        nodes = self._catalogue.nodes()
        pending = {
            node.node_id: self._peers.call(node.node_id, CHANNEL, AskStatus().to_head(), timeout_ms=STATUS_MS)
            for node in nodes
            if node.node_id != own and self._peers.is_up(node.node_id)
        }
        reports = {own: dict(await self.local())}
        led = {own: self._led}  # maps each node to the Raft groups that it leads
        for node_id, promise in pending.items():
            try:
                head, payload = await promise.wait()
                reports[node_id] = dict(NodeStatus.from_head(head).status)
                led[node_id] = dict(cbor2.loads(bytes(payload)))
            except (PlaitError, LookupError, TypeError, ValueError, cbor2.CBORError):
                continue  # the status shows that this node has not answered
        _shorten(reports)
        leader_moves = take_leader_moves(reports.values())
        setups = {node: convert(report.pop("setup", {}), NodeSetup) for node, report in reports.items()}
        setup_problems = find_problems(nodes, setups)
        # A node counts as up if it has answered, or is at least connected.
        up = {*reports, *self._peers.nodes_connected()}
        hosts: dict[int, list[Node]] = {}
        for node in nodes:
            hosts.setdefault(node.host_id, []).append(node)
        hung = {node for node, report in reports.items() if HUNG_DISK in report.get("not_ready", ())}
        # `withdrawn` has the nodes that Raft already treats as down because their disks hang.
        health = PartitionHealth(self._catalogue, up, led, self._groups.opened.get, hung | self._peers.withdrawn)
        partitions = await health.summary(self._clock)
        drains = await count_drained_replicas(self._catalogue, up, self._clock)
        needed = await find_needed_hosts(self._catalogue, up - hung - self._peers.withdrawn, self._clock)
        details = self._health.details()
        missing = [host for host, shards in hosts.items() if not any(shard.node_id in up for shard in shards)]
        return {
            "cluster_id": details["cluster_id"],
            "catalogue_leader": details["catalogue_leader"],
            "asked_node": self._catalogue.host_of(own),
            "coordinators": count_coordinators(self._catalogue),
            "has_majority": self._health.has_majority(),
            "missing_nodes": missing,
            **partitions,
            **describe_moves(self._catalogue),
            "leader_moves": leader_moves,
            "moves_paused": bool(self._catalogue.settings.moves_paused),
            "moves_paused_ms": self._catalogue.moves_paused_ms(self._clock.wall_ms()),
            "restoring": self._catalogue.is_restoring,
            "archives": self._catalogue.archives.describe(self._clock.wall_ms(), self._catalogue.is_restoring),
            "mirrors": to_builtins(self._catalogue.mirrors.describe(self._clock.wall_ms())),
            "comparison": to_builtins(describe_comparisons(self._catalogue, self._clock.wall_ms())),
            "setup_problems": to_builtins(setup_problems[:LISTED_PROBLEMS]),
            "setup_problem_count": len(setup_problems),
            "pure_python_nodes": [host for host in hosts if host in setups and setups[host].is_pure_python],
            "expiry_paused": self._catalogue.count_paused_expiry(),
            "nodes": [
                host_status(shards, reports) | drains.get(host, {}) | needed.get(host, {})
                for host, shards in hosts.items()
            ],
        }

    async def put_setup_problems(self, page: MetricsPage) -> None:
        """Add the number of the status's set-up problems, without the cost of a whole status."""
        pending = {
            node: self._peers.call(node, CHANNEL, AskSetup().to_head(), timeout_ms=SETUP_MS)
            for node in self._peers.nodes_up()
        }
        setups = {self._groups.node_id: self._setup()}
        for node, promise in pending.items():
            with suppress(PlaitError, LookupError, TypeError, ValueError):
                head, _ = await promise.wait()
                setups[node] = convert(SetupReport.from_head(head).setup, NodeSetup)
        page.put(metrics.SETUP_PROBLEMS, len(find_problems(self._catalogue.nodes(), setups)))

    def _setup(self) -> NodeSetup:
        unreachable = []
        if self._clock.monotonic_ns() - self._began_ns > LINKING_MS * NS_PER_MS:
            for node in islice(self._health.missing_nodes(), LISTED_UNREACHABLE):
                refusal = self._peers.refusals.get(node, "")
                unreachable.append(Unreachable(node, refusal[:REFUSAL_CHARACTERS_MAX]))
        kept = [Problem(cause, fix) for cause, fix in self._groups.kept_entries.problems().items()]
        return replace(
            self._health.setup,
            problems=[*self._health.setup.problems, *kept],
            secret_fingerprint=self._peers.secret_fingerprint,
            unreachable=unreachable,
            reachable=self._peers.nodes_up(),
        )

    async def local(self) -> dict[str, Any]:
        """Return this node's status, possibly from the cache."""
        async with self._lock:
            now_ns = self._clock.monotonic_ns()
            if not self._cached or now_ns - self._cached_ns > CACHE_MS * NS_PER_MS:
                self._cached = await self._count()
                self._cached_ns = self._clock.monotonic_ns()
            return self._cached | {"setup": to_builtins(self._setup())}  # a cached link may be gone

    async def _count(self) -> dict[str, Any]:
        await self._replicas.open_idle()  # a queue has no stats until it is opened
        replicas = ReplicaSum()
        partitions = PartitionSum()
        health = LeaderHealth(self._catalogue, self._peers.is_up)
        lagging: list[Group] = []
        now_ns = self._clock.monotonic_ns()
        led: dict[int, CaughtUp] = {}  # for each group led here, the nodes whose replicas are up to date
        async for group in paced(self._clock, list(self._groups.opened.values())):
            has_lag = replicas.count(group, health, now_ns)
            if has_lag and len(lagging) < LAGGING_PARTITIONS:
                lagging.append(group)
            # A group is `ready` if this node leads it and can serve. If a follower lags, it counts as led only
            # while a quorum of its replicas is up.
            if group.ready and (not has_lag or group.has_quorum(self._peers.is_up)):
                led[group.group] = caught_up(group, now_ns)
        async for partition in paced(self._clock, list(self._replicas.all_partitions())):
            partitions.count(partition)
        self._led = led
        slowness = self._health.slowness()
        return {
            "version": __version__,
            "stage": self._health.stage,
            "not_ready": self._health.readiness_failures(),
            "slow": {slowness.cause: slowness.describe()} if slowness is not None else {},
            "limits_reached": self._limits.recent(),
            "uptime_s": (now_ns - self._began_ns) // 1_000_000_000,
            # The other hosts that this node can reach.
            "hears": other_hosts(self._catalogue, self._groups.node_id, self._peers.nodes_up()),
            "replicas": replicas.replicas,
            "leads": replicas.leaders,
            "fenced": replicas.fenced,
            "under_replicated": replicas.under_replicated,
            "lagging": [lag for group in lagging for lag in self._lags(group)],
            "backlog_records": partitions.backlog_records,
            "backlog_bytes": partitions.backlog_bytes,
            "leased_records": partitions.leased,
            "memory_bytes": self._memory().used_bytes,
            "disk_free_bytes": self._store.metrics(now_ns).free_bytes,
            "memory_bytes_max": self._pressure.input.memory_bytes_max,
            "disk_free_bytes_min": self._store.low_space_bytes,
            "alarms": self._alarms(),
            "leader_moves": to_builtins(self._leader_moves.recent()),
        }

    def _alarms(self) -> list[str]:
        alarms = []
        if at_least(self._pressure.storage, "low"):
            alarms.append("disk")
        if self._pressure.memory_percent >= 100:
            alarms.append("memory")
        return alarms

    def _lags(self, group: Group) -> list[dict[str, Any]]:
        return [
            {
                "partition": partition_name(self._catalogue, group.group),
                "node": follower.node,
                "lag_entries": follower.lag_entries,
                "state": "behind" if self._peers.is_up(follower.node) else "unreachable",
            }
            for follower in group.followers()
            if not follower.caught_up
        ]

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        if parse(head, AskSetup) is not None:
            return resolved(SetupReport(to_builtins(self._setup())).to_response())
        if parse(head, AskStatus) is None:
            raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}")
        response: Promise[Response] = Promise()
        self._tasks.spawn("status", self._respond, response)
        return response

    async def _respond(self, response: Promise[Response]) -> None:
        try:
            response.resolve(NodeStatus(await self.local()).to_response(cbor2.dumps(self._led)))
        except Exception as error:  # a bug in status collection must fail only this request
            response.reject(error)


def _shorten(reports: dict[int, dict[str, Any]]) -> None:
    """Truncate the lists of lagging replicas so that the status fits in one response."""
    remaining = LISTED_PARTITIONS
    for report in reports.values():
        report["lagging"] = list(report.get("lagging", ()))[:remaining]
        remaining -= len(report["lagging"])
