"""What is compared. For a gateway, add its port in `brokers.plait` and workloads with `same_client`."""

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
    same_client: bool = False
    """Plait is measured through the peer's protocol instead of its own."""


@dataclass(frozen=True)
class Peer:
    title: str
    start: Callable[[Processes, int], brokers.Cluster]
    workloads: tuple[str, ...]
    protocol: str
    """Selects a port of the cluster and a `load/*_client.py` module."""
    on_jvm: bool = False


def _publish(title: str, connections: int, queues: int) -> Workload:
    return Workload(title, "publish", {"size_bytes": 100, "connections": connections, "queues": queues})


def _deliver(title: str, await_ack: bool) -> Workload:
    options = {"size_bytes": 100, "connections": 50, "consumers": 10, "await_ack": await_ack}
    return Workload(title, "deliver", options)


def _window(in_flight: int) -> Workload:
    options = {"size_bytes": 100, "in_flight": in_flight}
    return Workload(f"AMQP, confirm and ack, {in_flight} in flight", "window", options, same_client=True)


WORKLOADS = {
    "single": _publish("1 connection", 1, 1),
    "shared": _publish("50 connections, one queue", 50, 1),
    "spread": _publish("50 connections, 50 queues", 50, 50),
    "ack": _deliver("Publish, deliver and ack", await_ack=False),
    "ack-awaited": _deliver("The same; only Plait awaits each ack's sync", await_ack=True),
    "amqp-1": _window(1),
    "amqp-500": _window(500),
    "batched-100": Workload("Batched, 100 B", "batched", {"size_bytes": 100}),
    "batched-1k": Workload("Batched, 1 KB", "batched", {"size_bytes": 1000}),
    "amqp-idle": Workload("AMQP, 5,000 idle connections", "idle", {"connections": 5000}, same_client=True),
}

PEERS = {
    "rabbitmq": Peer(
        f"RabbitMQ {install.RABBITMQ_VERSION}",
        brokers.rabbitmq,
        ("single", "shared", "spread", "ack", "ack-awaited", "amqp-1", "amqp-500", "amqp-idle"),
        "amqp",
    ),
    "kafka": Peer(
        f"Kafka {install.KAFKA_VERSION}", brokers.kafka, ("batched-100", "batched-1k"), "kafka", on_jvm=True
    ),
}
