"""Targets and workload of the Raft benchmark, and the protocol of its node processes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import msgspec

PARTS = ("batched", "single", "idle", "start", "failover")
"""The benchmarks that --only can select, in run order."""


@dataclass(frozen=True)
class RaftTargets:
    """Targets for three nodes on one machine, with synced writes and 100-byte entries."""

    batched_ratio: float = 0.5
    """Minimum throughput of three nodes, as a fraction of a single node's."""
    single_ratio: float = 3
    """Maximum median commit latency of one entry on three nodes, as a multiple of a single node's."""
    idle_percent: float = 1
    """CPU use per node with idle groups, as a percentage of one core."""
    group_kb: float = 20
    """Memory per group on each node."""
    start_s: float = 20
    """Time until every group has a ready leader."""
    failover_s: float = 1.5
    """Median time from killing the leader until a proposal succeeds on its successor."""


@dataclass(frozen=True)
class RaftWorkload:
    """Workload parameters that cannot be changed from the command line."""

    entry_bytes: int = 100
    batch_bytes: int = 64 * 1024
    batches_in_flight: int = 6
    """Batches proposed but not yet applied."""
    trickle_ms: int = 10
    """Interval between the background writes that keep a leader active until it is killed."""


RAFT_TARGETS = RaftTargets()
RAFT_WORKLOAD = RaftWorkload()


@dataclass(frozen=True, kw_only=True)
class Sizes:
    """Size flags of `plait bench raft`. The field docstrings are their help text."""

    rounds: int = 9
    """How many times to repeat the throughput and latency measurements. The median is reported."""
    batches: int = 150
    """Number of 64 KiB batches to write in each throughput run."""
    singles: int = 150
    """Number of entries to commit, one at a time, in each latency run."""
    groups: int = 1_000
    """Number of Raft groups to create when measuring idle CPU and memory use."""
    idle_s: float = 10.0
    """Seconds over which idle CPU use is measured."""
    start_groups: int = 10_000
    """Number of Raft groups to create when measuring startup time."""
    kills: int = 20
    """How many times to kill the leader when measuring failover time."""


class NodeConfig(msgspec.Struct, frozen=True):
    """Startup parameters of a node process, passed as JSON on its command line."""

    node: int
    folder: str
    port: int = 0
    profile: str = ""
    """Path for cProfile output, or "" to disable profiling."""


class Request(msgspec.Struct, omit_defaults=True):
    """A request to a node process, sent as one line of JSON."""

    id: int
    method: str
    """Name of the `RequestHandlers` method to call."""
    args: dict[str, Any] = {}


class Response(msgspec.Struct, omit_defaults=True):
    """A node's response to the request with the same ID."""

    id: int
    value: Any = None
    error: str = ""
