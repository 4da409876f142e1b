"""Exchanges the hosts' delays once a second, and keeps the list of the hosts that are set aside.

A host's *delays* are how long it waits for its CPU, disk and network. A host that is *set aside* is much slower
than its peers, and leads only what no other host can. A host's id is the node id of its first shard.

A host's first shard requests the delays of each other host, which also measures the round trips. It judges only
its own host. The other shards send it their delays and adopt its list. Nothing is stored or replicated, so a
host leaves the list when it goes down.

Rule: at most a minority of the hosts is set aside.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec
import structlog
from msgspec import Struct

from cluster.catalogue.machine import Catalogue
from node.slow_hosts.delays import DelayMeter, Delays, RecentDelays, keep_worst
from node.slow_hosts.judgement import (
    Recovery,
    Slowness,
    choose_set_aside,
    delays_for_peers,
    find_slowness,
    majority_round_trip_ms,
)
from plait.wire.errors import BadRequest
from replication.peers.channels import ReceivedResponse, Response
from replication.peers.peers import Peers
from replication.runtime.environment import NS_PER_MS
from replication.runtime.peer_messages import Message
from replication.runtime.promise import Promise, resolved

CHANNEL = "delays"
"""Peer channel."""
INTERVAL_MS = 1_000

_logger = structlog.get_logger("plait.node")


class ExchangeDelays(Message):
    """The response is DelayReport."""

    delays: Delays
    """The sender's delays if it is a shard of the receiver's host, otherwise empty."""


class DelayReport(Message):
    IGNORES_EXTRA = True
    report: dict[str, Any]
    """The fields of a `Report`."""


class Report(Struct, frozen=True):
    delays: Delays
    slowness: Slowness | None
    """The sender's judgement of its own host."""
    set_aside: dict[int, Slowness]
    """The hosts that are set aside, and why. Empty unless the report goes to a shard of the sender's own host."""


class _Probe(Struct):
    """What is known of one peer that is up."""

    report: Report | None = None
    round_trip_ms: int = 0
    sent_ms: int | None = None
    """Set while a request is in flight."""

    def delay_ms(self, now_ms: int) -> int:
        """Return the last round trip, or the age of the request in flight if that is longer."""
        return self.round_trip_ms if self.sent_ms is None else max(self.round_trip_ms, now_ms - self.sent_ms)


class SlowHosts:
    def __init__(self, peers: Peers, catalogue: Catalogue, on_change: Callable[[], None]) -> None:
        """`on_change` is called when a host is set aside, or returns."""
        self._peers = peers
        self._catalogue = catalogue
        self._on_change = on_change
        self._node_id = peers.identity.node_id
        self._meter = DelayMeter(peers.environment.cpu_ns)
        self._shard_delays: Delays = {}  # the worst delays that the other shards have sent since the last round
        self._recent = RecentDelays()
        self._reported: Delays = {}  # this host's delays, as it reports them to its peers
        self._recovery = Recovery()  # tracks whether this host still counts as slow
        self._probes: dict[int, _Probe] = {}
        self._set_aside: dict[int, Slowness] = {}
        self._due_ms = self._now_ms() + INTERVAL_MS
        peers.serve(CHANNEL, self._serve)

    def own(self) -> Slowness | None:
        """Return why this node's host is set aside, if it is."""
        return self._set_aside.get(self._catalogue.host_of(self._node_id))

    def is_set_aside(self, node: int) -> bool:
        return self._catalogue.host_of(node) in self._set_aside

    def sample(self, late_ms: int, write_ms: int | None) -> None:
        """Record how late a timer fired, and how long disk writes took. Call this several times per second."""
        self._meter.sample(late_ms, write_ms)
        if self._now_ms() < self._due_ms:
            return
        self._due_ms = self._now_ms() + INTERVAL_MS
        delays = self._meter.take()
        first_shard = self._catalogue.host_of(self._node_id)
        if first_shard == self._node_id:
            self._judge(delays)
        else:
            self._follow(first_shard, delays)

    def _judge(self, delays: Delays) -> None:
        """On a host's first shard: decide whether this host is slow, and which hosts are set aside."""
        hosts = [host.node_id for host in self._catalogue.hosts()]
        self._record(delays)
        self._ask([host for host in hosts if host != self._node_id], delays={})
        # `_ask` does not wait, so these reports answer earlier requests.
        reports = {host: probe.report for host, probe in self._probes.items() if probe.report is not None}
        tolerance_ms = self._catalogue.settings.slow_host_ms
        if tolerance_ms is None:  # the operator has turned the detection off
            self._recovery = Recovery()
            self._adopt(set_aside={})
            return
        peer_delays = [report.delays for report in reports.values()]
        slowness = find_slowness(self._recent, peer_delays, tolerance_ms, self._recovery.slowness)
        self._recovery.update(self._now_ms(), slowness)
        slow = {host: report.slowness for host, report in reports.items() if report.slowness is not None}
        if self._recovery.slowness is not None:
            slow[self._node_id] = self._recovery.slowness
        set_aside = choose_set_aside(slow, len(hosts))
        assert not set_aside or 2 * len(set_aside) < len(hosts), "a majority must remain to lead"
        self._adopt(set_aside)

    def _record(self, delays: Delays) -> None:
        """Record the whole host's delays: the worst of each kind among its shards, and that of the network."""
        keep_worst(delays, self._shard_delays)
        self._shard_delays = {}
        if self._probes:
            now_ms = self._now_ms()
            delays["network"] = majority_round_trip_ms([probe.delay_ms(now_ms) for probe in self._probes.values()])
        self._recent.add(delays)
        self._reported = delays_for_peers(self._recent)

    def _follow(self, first_shard: int, delays: Delays) -> None:
        """On any other shard: send the delays to the first shard, and adopt its latest list."""
        self._ask([first_shard], delays)
        report = self._probes.get(first_shard, _Probe()).report
        self._adopt(report.set_aside if report is not None else {})

    def _adopt(self, set_aside: dict[int, Slowness]) -> None:
        before = self._set_aside
        self._set_aside = set_aside
        for host in sorted(set_aside.keys() - before.keys()):
            _logger.warning("host is slow, and is set aside", host=host, why=set_aside[host].describe())
        for host in sorted(before.keys() - set_aside.keys()):
            _logger.info("host is no longer set aside", host=host)
        if before.keys() != set_aside.keys():
            self._on_change()

    def _ask(self, nodes: list[int], delays: Delays) -> None:
        """Request a report from each of `nodes` that is up and has no request in flight."""
        self._probes = {node: self._probes.get(node) or _Probe() for node in nodes if self._peers.is_up(node)}
        for node, probe in self._probes.items():
            if probe.sent_ms is None:
                probe.sent_ms = self._now_ms()
                call = self._peers.call(node, CHANNEL, ExchangeDelays(delays).to_head())
                call.then(partial(self._on_response, probe))

    def _on_response(self, probe: _Probe, done: Promise[ReceivedResponse]) -> None:
        assert probe.sent_ms is not None, "a response has a request"
        if done.error is None:
            head, _ = done.result()
            probe.report = msgspec.convert(DelayReport.from_head(head).report, Report, str_keys=True)
            probe.round_trip_ms = self._now_ms() - probe.sent_ms
        probe.sent_ms = None

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        try:
            delays = msgspec.convert(ExchangeDelays.from_head(head).delays, Delays)
        except (TypeError, msgspec.ValidationError):
            raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}") from None
        keep_worst(self._shard_delays, delays)
        is_own_shard = self._catalogue.host_of(node) == self._node_id
        report = Report(self._reported, self._recovery.slowness, self._set_aside if is_own_shard else {})
        return resolved(DelayReport(msgspec.to_builtins(report, str_keys=True)).to_response())

    def _now_ms(self) -> int:
        return self._peers.environment.clock.monotonic_ns() // NS_PER_MS
