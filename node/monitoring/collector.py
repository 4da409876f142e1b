"""Collects a node's metrics on demand from existing state, so that hot paths need only a few counters.

One scrape runs at a time and its result is cached briefly, which makes frequent scraping cheap.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from itertools import chain
from typing import Protocol

import trio

from cluster.admission.limits import NodePressure
from cluster.placement.reasons import LeaderReason
from node.clock.monitor import ClockMonitor
from node.comparison.report import describe_comparisons
from node.delivery.discard_counts import DISCARD_REASONS
from node.metadata.service import Metadata
from node.monitoring import metrics
from node.monitoring.health import Health
from node.monitoring.partition_health import LeaderHealth
from node.monitoring.prometheus import MetricsPage, Source
from node.monitoring.resource_monitor import ResourceMonitor
from node.monitoring.totals import PartitionSum, ReplicaSum
from node.raft_groups.leader_moves import LeaderMoves
from node.raft_groups.registry import GroupRegistry
from node.replicas import Replicas
from node.slow_hosts.delays import CAUSES
from plait.version import __version__
from replication.peers.peers import Peers
from replication.runtime.actor import ActorScheduler
from replication.runtime.environment import Environment
from replication.runtime.pacing import paced
from replication.storage.store import Store

METRICS_TOPICS_MAX = 200
"""Maximum topics and queues with their own label, oldest first. The rest are summed under OTHER."""
SCRAPE_INTERVAL_MS = 200
"""How long a scrape is cached."""
NS_PER_S = 1_000_000_000
OTHER = "(other)"
"""Label for topics beyond the limit. Topic names cannot contain parentheses."""
PRESSURES = {"none": 0, "busy": 1, "low": 2, "critical": 3}


class MonitoredNode(Protocol):
    """The parts of a node that the collector reads."""

    scheduler: ActorScheduler
    pressure: NodePressure
    groups: GroupRegistry
    leader_moves: LeaderMoves
    metadata: Metadata
    watch: ResourceMonitor
    clock_monitor: ClockMonitor
    store: Store
    replicas: Replicas
    peers: Peers


class MetricsCollector:
    """The process's metrics collector. It exists before the node; set `node` once that is open."""

    def __init__(self, environment: Environment, health: Health) -> None:
        self.node: MonitoredNode | None = None
        self.sources: list[Source] = []
        """Additional sources of metrics, such as gateways."""
        self.cluster_sources: list[Callable[[MetricsPage], Awaitable[None]]] = []
        """These add cluster-wide metrics. Only the catalogue's leader reports them, so sums count them once."""
        self.add_shards: Callable[[MetricsPage], Awaitable[MetricsPage]] | None = None
        """Turns this process's metrics into those of its host, if that has several shards."""
        self._clock = environment.clock
        self._memory = environment.memory
        self.health = health
        self._began_ns = environment.clock.monotonic_ns()
        self._lock = trio.Lock()
        self._page = b""
        self._page_without_names = b""
        self._page_ns = 0

    async def scrape(self, with_names: bool = True) -> bytes:
        """Return the metrics in the Prometheus text format."""
        requested_ns = self._clock.monotonic_ns()
        async with self._lock:
            if not self._page or self._page_ns <= requested_ns - SCRAPE_INTERVAL_MS * 1_000_000:
                await self._refresh()
            return self._page if with_names else self._page_without_names

    async def _refresh(self) -> None:
        page = await self.collect()
        if self.add_shards is not None:
            page = await self.add_shards(page)
        page.put(metrics.NAMES_HIDDEN, 0)
        self._page = page.encode()
        page = page.without_names()
        page.put(metrics.NAMES_HIDDEN, 1)
        self._page_without_names = page.encode()
        self._page_ns = self._clock.monotonic_ns()

    async def collect(self) -> MetricsPage:
        """Return this process's metrics."""
        began_ns = self._clock.monotonic_ns()
        page = MetricsPage()
        await self._collect(page)
        page.put(metrics.SCRAPE, (self._clock.monotonic_ns() - began_ns) / NS_PER_S)
        return page

    async def _collect(self, page: MetricsPage) -> None:
        self._put_process(page)
        for source in self.sources:
            source(page)
        node = self.node
        if node is None:
            return
        self._put_node(page, node)
        self._put_moves(page, node)
        self._put_storage(page, node)
        _put_peers(page, node)
        await trio.lowlevel.checkpoint()
        replicas = await self._count_groups(page, node)
        await self._count_partitions(page, node, replicas)
        # `ready` means that this node leads the catalogue, the Raft group with the cluster's metadata.
        if node.metadata.replica.ready:
            for cluster_source in self.cluster_sources:
                await cluster_source(page)

    def _put_process(self, page: MetricsPage) -> None:
        health = self.health
        page.put(metrics.HEALTHY, int(not health.liveness_failures()))
        page.put(metrics.READY, int(not health.readiness_failures()))
        page.put(metrics.UPTIME, (self._clock.monotonic_ns() - self._began_ns) / NS_PER_S)
        page.put(metrics.MEMORY, self._memory().used_bytes)

    def _put_node(self, page: MetricsPage, node: MonitoredNode) -> None:
        scheduler = node.scheduler
        pressure = node.pressure
        leadership = node.groups.leadership_log
        metadata = node.metadata
        page.put(metrics.INFO, 1, metadata.cluster_id, str(metadata.node_id), __version__)
        page.put(metrics.INCARNATION, metadata.incarnation)
        page.put(metrics.NODES, len(metadata.catalogue.nodes()))
        page.put(metrics.HOSTS, len(metadata.catalogue.hosts()))
        page.put(metrics.EXPIRY_PAUSED, metadata.catalogue.count_paused_expiry())
        for archive in metadata.catalogue.archives.describe(
            self._clock.wall_ms(), metadata.catalogue.is_restoring
        ):
            page.put(metrics.ARCHIVE_AGE, archive["age_ms"] / 1_000, archive["url"], archive["role"])
            page.put(metrics.ARCHIVE_LATE, int(archive["late"]), archive["url"], archive["role"])
            page.put(metrics.ARCHIVE_DAMAGED, archive["damaged_objects"], archive["url"])
        for mirror in metadata.catalogue.mirrors.describe(self._clock.wall_ms()):
            page.put(metrics.MIRROR_LAG, mirror.lag, mirror.direction, mirror.url)
            page.put(metrics.MIRROR_FAILING, int(bool(mirror.problem)), mirror.direction, mirror.url)
        comparison = describe_comparisons(metadata.catalogue, self._clock.wall_ms())
        page.put(metrics.MISMATCHED, comparison.mismatched)
        page.put(metrics.MISMATCHES, comparison.found)
        page.put(metrics.COMPARISON_LATE, int(comparison.late))
        page.put(metrics.MEMORY_PERCENT, pressure.memory_percent)
        page.put(metrics.LOOP_LAG, node.watch.lag_ms / 1_000)
        page.put(metrics.LOOP_STALLS, node.watch.stalls)
        slowness = self.health.slowness()
        for cause in CAUSES:
            page.put(metrics.SLOW, int(slowness is not None and slowness.cause == cause), cause)
        page.put(metrics.CLOCK_ERROR, node.clock_monitor.error_ms / 1_000)
        page.put(metrics.CLOCK_GRACE, node.clock_monitor.grace_ms / 1_000)
        page.put(metrics.OVERFLOWS, scheduler.overflows)
        page.put(metrics.ACTORS_READY, scheduler.ready)
        page.put(metrics.ACTOR_FAILURES, scheduler.failures)
        page.put(metrics.IN_FLIGHT, pressure.in_flight_bytes)
        page.put(metrics.WAITING, pressure.wait_budget.size_bytes)
        for reason, count in pressure.refused.items():
            page.put(metrics.REFUSED, count, reason)
        strings = node.replicas.string_replica
        if strings is not None:
            page.put(metrics.STRINGS, sum(strings.state.index.counts.values()))
            page.put(metrics.STRING_BYTES, strings.state.index.size_bytes)
        for limit, count in pressure.limits_reached.items():
            page.put(metrics.LIMITS, count, limit)
        for labels, count in pressure.limits_reached.quotas.items():
            page.put(metrics.QUOTAS, count, *labels)
        page.put(metrics.GAINED, leadership.gained)
        page.put(metrics.LOST, leadership.lost)

    def _put_moves(self, page: MetricsPage, node: MonitoredNode) -> None:
        catalogue = node.metadata.catalogue
        page.put(metrics.MOVES_PAUSED, catalogue.settings.moves_paused)
        page.put(metrics.MOVES_PAUSED_AGE, catalogue.moves_paused_ms(self._clock.wall_ms()) / 1_000)
        for reason in LeaderReason:
            page.put(metrics.LEADER_MOVES, node.leader_moves.totals[reason], reason.value)

    def _put_storage(self, page: MetricsPage, node: MonitoredNode) -> None:
        storage = node.store.metrics(self._clock.monotonic_ns())
        page.put(metrics.DISK_FREE, storage.free_bytes)
        page.put(metrics.DISK_PRESSURE, PRESSURES[node.store.pressure])
        page.put(metrics.WAL_SYNCS, storage.wal_syncs)
        page.put(metrics.WAL_BYTES, storage.wal_bytes)
        page.put(metrics.WAL_SECONDS, storage.wal_sync_ns / NS_PER_S)
        page.put(metrics.WAL_SLOW, storage.wal_slow_syncs)
        page.put(metrics.WAL_SYNC_IN_FLIGHT, storage.wal_sync_in_flight_ns / NS_PER_S)
        page.put(metrics.WAL_WAITING, storage.wal_files_waiting)
        page.put(metrics.ARCHIVE_READ, node.replicas.archive.downloaded_bytes)
        page.put(metrics.ARCHIVE_READ_FAILURES, node.replicas.archive.downloader.failures)
        page.put(metrics.FLUSHES, storage.flushes)
        page.put(metrics.SEGMENTS, storage.segment_files)
        page.put(metrics.SNAPSHOTS, storage.snapshot_files)
        compaction = storage.compaction
        page.put(metrics.SEGMENT_BYTES, compaction.segment_bytes)
        page.put(metrics.SEGMENT_LIVE, compaction.live_bytes)
        page.put(metrics.REMOVED, compaction.removed)
        page.put(metrics.COMPACTED, compaction.rewritten)
        page.put(metrics.COMPACTION_READ, compaction.read_bytes)
        page.put(metrics.COMPACTION_WRITTEN, compaction.written_bytes)

    # The next two methods go through all replicas, so they yield to the event loop in between.

    async def _count_groups(self, page: MetricsPage, node: MonitoredNode) -> ReplicaSum:
        totals = ReplicaSum()
        health = LeaderHealth(node.metadata.catalogue, node.peers.is_up)
        async for group in paced(self._clock, list(node.groups.opened.values())):
            totals.count(group, health, self._clock.monotonic_ns())
        page.put(metrics.REPLICAS, totals.replicas)
        page.put(metrics.LEADERS, totals.leaders)
        page.put(metrics.QUIESCED, totals.quiesced)
        page.put(metrics.FENCED, totals.fenced)
        page.put(metrics.LAGGING, totals.lagging)
        page.put(metrics.UNDER_REPLICATED, totals.under_replicated)
        page.put(metrics.APPLY_LAG, totals.apply_lag)
        return totals

    async def _count_partitions(self, page: MetricsPage, node: MonitoredNode, replicas: ReplicaSum) -> None:
        total = PartitionSum()
        other = PartitionSum()
        kinds = {"queue": 0, "topic": 0}
        by_label: dict[str, PartitionSum] = {}  # the first METRICS_TOPICS_MAX topics; the rest count in `other`
        all_partitions = chain.from_iterable(node.replicas.by_topic())
        async for partition in paced(self._clock, all_partitions):
            topic = partition.topic
            topic_sum = by_label.get(topic.name)
            if topic_sum is None and len(by_label) < METRICS_TOPICS_MAX and topic.name != OTHER:
                topic_sum = PartitionSum()
                by_label[topic.name] = topic_sum
            if topic_sum is None:
                topic_sum = other
            topic_sum.count(partition)
        for partitions in node.replicas.by_topic():
            kinds[partitions[0].topic.kind] += 1
        if other.partitions:
            by_label[OTHER] = other
        for name, totals in by_label.items():
            _put_topic(page, name, totals)
            total.add(totals)
        total.traffic.add(node.replicas.closed_counters)  # so that no counter falls when a replica is closed
        _put_total(page, total, replicas)
        for kind, count in kinds.items():
            page.put(metrics.TOPICS, count, kind)


def _put_topic(page: MetricsPage, name: str, totals: PartitionSum) -> None:
    page.put(metrics.TOPIC_PARTITIONS, totals.led, name)
    page.put(metrics.TOPIC_RECORDS, totals.traffic.records, name)
    page.put(metrics.TOPIC_BYTES, totals.traffic.size_bytes, name)
    page.put(metrics.TOPIC_BACKLOG, totals.backlog_records, name)
    page.put(metrics.TOPIC_BACKLOG_BYTES, totals.backlog_bytes, name)
    page.put(metrics.TOPIC_ARCHIVED_BYTES, totals.archived_bytes, name)
    page.put(metrics.TOPIC_LEASED, totals.leased, name)
    for reason, records in totals.traffic.discarded_records.items():
        page.put(metrics.TOPIC_DISCARDED, records, name, reason)


def _put_total(page: MetricsPage, totals: PartitionSum, replicas: ReplicaSum) -> None:
    page.put(metrics.PARTITIONS, totals.partitions)
    page.put(metrics.PARTITIONS_LED, totals.led)
    page.put(metrics.BATCHES, totals.traffic.batches)
    page.put(metrics.RECORDS, totals.traffic.records)
    page.put(metrics.BYTES, totals.traffic.size_bytes)
    page.put(metrics.REDELIVERED, totals.traffic.redelivered_records)
    page.put(metrics.DEAD_LETTERED, totals.traffic.dead_lettered_records)
    for reason in DISCARD_REASONS:
        page.put(metrics.DISCARDED, totals.traffic.discarded_records[reason], reason)
    page.put(metrics.BACKLOG, totals.backlog_records)
    page.put(metrics.BACKLOG_BYTES, totals.backlog_bytes)
    page.put(metrics.LEASED, totals.leased)
    page.put(metrics.CONSUMERS, totals.consumers)
    page.put(metrics.MAILBOX, totals.waiting + replicas.waiting)
    page.put(metrics.MAILBOX_MAX, max(totals.waiting_max, replicas.waiting_max))


def _put_peers(page: MetricsPage, node: MonitoredNode) -> None:
    peers = node.peers
    known = peers.nodes_known()
    for other in known:
        page.put(metrics.PEER_UP, int(peers.is_up(other)), str(other))
    if known:
        page.put(metrics.PEERS, len(known))
    counters = peers.counters
    sent, received = peers.bytes_total()
    page.put(metrics.PEER_FRAMES, counters.frames_sent)
    page.put(metrics.PEER_SENT, sent)
    page.put(metrics.PEER_RECEIVED, received)
    page.put(metrics.PEER_MESSAGES, counters.messages_sent, "sent")
    page.put(metrics.PEER_MESSAGES, counters.messages_received, "received")
    page.put(metrics.PEER_DROPPED, counters.dropped_down, "node_down")
    page.put(metrics.PEER_DROPPED, counters.dropped_full, "queue_full")
    page.put(metrics.PEER_DROPPED, counters.mailbox_full, "mailbox_full")
    page.put(metrics.PEER_DROPPED, counters.unknown_group, "unknown_group")
    page.put(metrics.PEER_LOST, counters.connections_lost)
    page.put(metrics.PEER_REFUSED, counters.handshakes_refused)
    page.put(metrics.CAMPAIGNS, counters.campaigns)
