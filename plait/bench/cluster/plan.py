"""How much of a cluster is measured, what the project has promised, and the words to and from its clients.

What the client processes of the cluster benchmark say to their parent, and hear from it.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass
from typing import Any

import anyio
import msgspec

PARTS = ("batched", "through", "failover", "join", "queues", "delivery")
"""What can be measured, in this order."""


@dataclass(frozen=True)
class ClusterTargets:
    """Three brokers on one machine of two cores, three replicas, everything synced to disk."""

    publish_rate: float = 120_000
    """Records of 100 bytes per second, of all producers together."""
    publish_mb: float = 60
    """Megabytes per second in records of 1 KB."""
    through_ratio: float = 0.6
    """Publishing through a node that does not lead, as a share of the same straight to the leader."""
    failover_s: float = 2
    """From the kill of a node until a publish to each partition has succeeded, median."""
    join_ratio: float = 0.7
    """Publishing while a fourth node joins and takes its share, as a share of the rate before."""
    create_rate: float = 200
    """Queues made per second, with many under way."""
    queues_mb: float = 400
    """Memory of a node with the queues."""
    queues_idle_percent: float = 5
    """Of a core, for each node, with the queues and nothing to do."""
    delivery_rate: float = 30_000
    """Messages of 100 bytes per second that are published, delivered and acknowledged, all in one queue."""
    asking_ratio: float = 0.6
    """The same with messages that ask for a priority or a delay, as a share of that."""
    delayed_mb: float = 400
    """Memory of a node with a million messages that wait for their time."""
    due_ms: float = 50
    """From the time that a message asks for until a consumer has it, median."""
    waiting_ratio: float = 1.25
    """A failover with messages waiting, in failovers of an empty queue: as fast, but for what medians vary."""
    inherited_s: float = 1
    """From the death of a consumer until another one has everything that it held."""


@dataclass(frozen=True)
class ClusterWorkload:
    """What does not depend on how large a run is."""

    nodes: int = 3
    partitions: int = 6
    """Of a topic that is published to."""
    moved_partitions: int = 12
    """Of the topic whose replicas move to a node that joins."""
    small_bytes: int = 100
    large_bytes: int = 1_000
    creating: int = 100
    """Queues that are being made at the same time."""
    trickle_ms: int = 10
    """Time between two publishes to each partition before a node is killed, every second time."""
    consumers: int = 10
    """Of a queue whose rate is measured."""
    prefetch: int = 500
    """Messages that each of them has on lease at the most."""
    delay_ms: int = 100
    """What messages of a delayed rate ask for."""
    due_messages: int = 300
    """Delayed ones whose lateness is measured, while the others wait."""


CLUSTER_TARGETS = ClusterTargets()
CLUSTER_WORKLOAD = ClusterWorkload()


@dataclass(frozen=True, kw_only=True)
class Sizes:
    """How much of each part. These are options of the command line, with what they say there."""

    producers: int = 3
    """Producers that publish at the same time, each in a process of its own and a client of another node."""
    records: int = 1_500_000
    """Records of 100 bytes a round, of all producers together; of 1 KB a fifth of that."""
    rounds: int = 3
    """Rounds of batched, through and delivery; medians count."""
    kills: int = 20
    """Nodes that are killed, and started again: so many in failover, and so many in delivery."""
    join_s: float = 10.0
    """Seconds of publishing before a fourth node joins: so much is there to be moved."""
    queues: int = 5_000
    """Queues that are made."""
    idle_s: float = 10.0
    """Seconds for which nodes with that many queues are watched."""
    messages: int = 400_000
    """Messages a round that pass through one queue, in delivery."""
    delayed: int = 1_000_000
    """Messages that wait for their time while others are due."""
    waiting: int = 5_000_000
    """Messages that wait in a queue whose leader is killed."""
    held: int = 100_000
    """Messages that a consumer has on lease when it dies; at most 100,000."""


class Orders(msgspec.Struct, frozen=True):
    """What a client process does; JSON on its command line."""

    scenario: str
    servers: str
    name: str
    records: int = 0
    record_bytes: int = 100
    partitions: int = 1
    kill_pid: int = 0
    """The process that is killed."""
    busy_s: float = 0.0
    """How long publishes trickle to all partitions before that; 0: it is quiet."""
    asks: str = ""
    """What each message of a queue asks for: "priority", "delay", "next hour", or nothing."""


class Span(msgspec.Struct):
    """Work, and when it was done, in seconds of the clock that all processes of a machine share."""

    count: int
    begun_s: float
    ended_s: float
    cpu_s: float = 0.0
    """Processor time of the client."""
    median_s: float = 0.0
    """Where every message was timed for itself."""


class Tick(msgspec.Struct):
    """How far a client was at one moment."""

    done: int
    at_s: float


async def told_to_go() -> None:
    """Say that everything is prepared, and wait for the word."""
    say({"ready": 1})
    await anyio.to_thread.run_sync(sys.stdin.readline)


def say(word: Any) -> None:
    """A line of JSON to the parent."""
    sys.stdout.write(msgspec.json.encode(word).decode() + "\n")
    sys.stdout.flush()
