"""Targets and workload of the cluster benchmark, and the protocol of its client processes."""

from __future__ import annotations

import sys
from dataclasses import dataclass
from typing import Any

import anyio
import msgspec

PARTS = ("batched", "through", "failover", "join", "queues", "delivery", "scale", "scale-failover")
"""The benchmarks that --only can select, in run order."""


@dataclass(frozen=True)
class ClusterTargets:
    """Targets for three brokers on one two-core machine, with three replicas and synced writes."""

    publish_rate: float = 120_000
    """Combined rate of all producers, in 100-byte records per second."""
    publish_mb: float = 60
    """Megabytes per second with 1 KB records."""
    forwarded_ratio: float = 0.6
    """Publish rate through a follower, relative to publishing directly to the leader."""
    failover_s: float = 2
    """Median time from killing a node until a publish succeeds on every partition."""
    join_ratio: float = 0.7
    """Publish rate while a fourth node joins, relative to the rate before."""
    create_rate: float = 200
    """Queues created per second with concurrent requests."""
    queues_mb: float = 400
    """Memory per node after all queues are created."""
    queues_idle_percent: float = 5
    """CPU use per node with all queues idle, as a percentage of one core."""
    delivery_rate: float = 30_000
    """100-byte messages published, delivered and acknowledged per second on one queue."""
    options_ratio: float = 0.6
    """Minimum queue throughput with priorities or delays, as a fraction of the throughput without them."""
    delayed_mb: float = 400
    """Memory per node with a million delayed messages."""
    due_ms: float = 50
    """Median time from a delayed message's due time to its delivery."""
    waiting_ratio: float = 1.25
    """Maximum failover time of a queue with a large backlog, as a multiple of an empty queue's."""
    redelivery_s: float = 1
    """Time from a consumer's death until all its messages are redelivered."""
    scale_mib: float = 300
    """Memory per node with 10,000 idle queues, each of which has been used."""
    scale_restart_s: float = 3
    """CPU time that a node with those queues needs to restart, after it was killed during a graceful stop."""
    scale_waiting_s: float = 3
    """Time from killing a node until one of its queues accepts a publish that was waiting."""
    scale_all_s: float = 10
    """Time from killing a node until every queue has accepted a publish."""


@dataclass(frozen=True)
class ClusterWorkload:
    """Workload parameters that cannot be changed from the command line."""

    nodes: int = 3
    partitions: int = 6
    """Partitions of the topics in the publish and failover parts."""
    moved_partitions: int = 12
    """Partitions of the topic that is rebalanced when a node joins."""
    small_bytes: int = 100
    large_bytes: int = 1_000
    concurrent_creates: int = 100
    trickle_ms: int = 10
    """Interval between the background publishes that keep each partition active until a node is killed."""
    consumers: int = 10
    """Consumers in the queue throughput measurement."""
    prefetch: int = 500
    delay_ms: int = 100
    """Delivery delay of each message when measuring the throughput of delayed messages."""
    due_messages: int = 300
    """Number of delayed messages whose lateness is measured."""
    waiting_queues: int = 10
    """Queues of a killed node that have a publish waiting, among many idle ones."""


CLUSTER_TARGETS = ClusterTargets()
CLUSTER_WORKLOAD = ClusterWorkload()


@dataclass(frozen=True, kw_only=True)
class Sizes:
    """Size flags of `plait bench cluster`. The field docstrings are their help text."""

    producers: int = 3
    """Concurrent producer processes, spread across the nodes."""
    records: int = 1_500_000
    """Number of 100-byte records per publish throughput run. Runs with 1 KB records use a fifth as many."""
    rounds: int = 3
    """How many times to repeat each throughput and redelivery measurement. The median is reported."""
    kills: int = 20
    """How many times to kill a node when measuring topic failover, and again for queue failover."""
    join_s: float = 10.0
    """Seconds to measure the baseline publish rate before a fourth node joins."""
    queues: int = 5_000
    """Number of queues to create."""
    idle_s: float = 10.0
    """Seconds over which idle CPU use is measured."""
    messages: int = 400_000
    """Messages to publish and consume in each queue throughput run."""
    delayed: int = 1_000_000
    """Number of delayed messages to store before measuring memory use and how late deliveries are."""
    waiting: int = 5_000_000
    """Number of messages in the queue when measuring failover with a large backlog."""
    held: int = 100_000
    """Unacknowledged messages that a consumer holds when it is killed to time redelivery; at most 100,000."""
    idle_queues: int = 10_000
    """Number of queues in the scale and scale-failover benchmarks."""
    scrape_s: float = 20.0
    """Seconds for which the metrics of those queues are scraped under load."""


class Job(msgspec.Struct, frozen=True):
    """A client process's scenario and parameters, passed as JSON on its command line."""

    scenario: str
    servers: str
    name: str
    records: int = 0
    record_bytes: int = 100
    partitions: int = 1
    kill_pid: int = 0
    """The process to kill in a failure scenario."""
    kill_node: int = 0
    """The node ID of that process."""
    busy_s: float = 0.0
    """Duration of background publishing before the kill. With 0 the cluster is idle."""
    option: str = ""
    """Delivery option to set on each message: "priority", "delay", "next hour", or "" for none."""


class JobResult(msgspec.Struct):
    """A client's operation count, with its start and end times from time.perf_counter."""

    count: int
    started_s: float
    ended_s: float
    cpu_s: float = 0.0
    """CPU time used by the client."""
    median_s: float = 0.0
    """Median per-message time, in scenarios that time each message."""


class ProgressSample(msgspec.Struct):
    """The number of operations that a client had completed at one moment."""

    done: int
    at_s: float


async def wait_for_start() -> None:
    """Report readiness to the parent process and wait for its start signal."""
    report({"ready": 1})
    await anyio.to_thread.run_sync(sys.stdin.readline)


def report(message: Any) -> None:
    """Send one line of JSON to the parent process."""
    sys.stdout.write(msgspec.json.encode(message).decode() + "\n")
    sys.stdout.flush()
