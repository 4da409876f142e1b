"""What is compared. For a gateway, add its port in `brokers.plait` and its protocol to `plait_protocols`."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from tests.compare import brokers, install
from tests.compare.processes import Processes


@dataclass(frozen=True)
class Workload:
    title: str
    kind: str
    """A function in `load/workloads.py`, called with `options`."""
    options: dict[str, int]


@dataclass(frozen=True)
class Peer:
    title: str
    start: Callable[[Processes, int], brokers.Cluster]
    workloads: tuple[str, ...]
    protocol: str
    """Selects a port of the cluster and a `load/*_client.py` module."""
    plait_protocols: tuple[str, ...] = ("native",)
    """Each gives one row per workload."""
    on_jvm: bool = False


def _publish(title: str, connections: int, queues: int) -> Workload:
    return Workload(title, "publish", {"size_bytes": 100, "connections": connections, "queues": queues})


WORKLOADS = {
    "single": _publish("1 connection", 1, 1),
    "shared": _publish("50 connections, one queue", 50, 1),
    "spread": _publish("50 connections, 50 queues", 50, 50),
    "ack": Workload(
        "Publish, deliver and ack", "deliver", {"size_bytes": 100, "connections": 50, "consumers": 10}
    ),
    "batched-100": Workload("Batched, 100 B", "batched", {"size_bytes": 100}),
    "batched-1k": Workload("Batched, 1 KB", "batched", {"size_bytes": 1000}),
}

PEERS = {
    "rabbitmq": Peer(
        f"RabbitMQ {install.RABBITMQ_VERSION}", brokers.rabbitmq, ("single", "shared", "spread", "ack"), "amqp"
    ),
    "kafka": Peer(
        f"Kafka {install.KAFKA_VERSION}", brokers.kafka, ("batched-100", "batched-1k"), "kafka", on_jvm=True
    ),
}
