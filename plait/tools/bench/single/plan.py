"""Targets and workload of the single-broker benchmark."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Targets:
    """Targets for two cores, with synced writes and 100-byte messages."""

    publish_rate: float = 200_000
    """Records per second from one batching, pipelined producer."""
    read_rate: float = 300_000
    """Records per second to one topic reader."""
    queue_rate: float = 60_000
    """Messages per second that ten consumers lease and acknowledge."""
    publish_in_syncs: float = 2.5
    """Median publish latency may be this many times the disk's fdatasync time, plus `publish_extra_s`."""
    publish_extra_s: float = 0.0003
    ready_s: float = 0.3
    """Time from launching `plait serve` until the broker is ready."""
    idle_mb: float = 50
    backlog_mb: float = 300
    """Maximum broker memory while a queue holds the number of messages given by --backlog."""
    backlog_speed: float = 0.9
    """Minimum queue throughput with --backlog messages waiting, as a fraction of that with 1,000 waiting."""
    backlog_ready_s: float = 3
    quota_slowdown: float = 2
    """Maximum p99 of a user's publishes while another floods under a quota, relative to the p99 without it."""


@dataclass(frozen=True)
class Workload:
    """Message, round and consumer counts at --scale 1."""

    stream: int = 2_000_000
    queue: int = 400_000
    hold: int = 100_000
    """Messages to consume in each run in which a producer refills the queue to keep its backlog constant."""
    hold_rounds: int = 3
    short_backlog: int = 1_000
    publishes: int = 500
    """Number of publishes, sent one at a time, over which publish latency is measured."""
    starts: int = 5
    consumers: int = 10
    prefetch: int = 500
    hold_prefetch: int = 50
    """Prefetch in constant-backlog runs, small enough that consumers cannot hold all `short_backlog` messages."""
    refill: int = 250
    """Messages published at a time to keep the backlog constant."""
    quota_bytes_per_s: int = 1_000_000
    quota_publishes: int = 2_000
    """Publishes in each round over which the quiet user's p99 is measured."""
    quota_rounds: int = 3
    values: int = 1_000
    """Number of distinct payloads. Record counts are rounded to a multiple of this."""


TARGETS = Targets()
WORKLOAD = Workload()
