"""Starts clusters of Plait and its peers on free loopback ports, with default settings where possible."""

from __future__ import annotations

import os
import secrets
import socket
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from tests.chaos.boxes import free_ports
from tests.compare import install
from tests.compare.processes import Processes
from tests.differential.servers import rabbitmq_environment
from tests.integration.secured import Authority, peer_flags, tls_flags

KAFKA_CLUSTER_ID = "cGxhaXQtY29tcGFyZS0wMQ"


@dataclass(frozen=True)
class Cluster:
    processes: Processes
    nodes: int
    ports: dict[str, int]
    """The first node's port for each protocol."""
    has_replicas: Callable[[int], bool] = lambda queues: True
    """Whether every node holds this many queues. Only needed if the protocol cannot check it."""
    connect: dict[str, str] = field(default_factory=dict)
    """Extra arguments of the protocol's load client."""


def plait(processes: Processes, nodes: int, python: Path, secure: bool = False, shards: int = 1) -> Cluster:
    """`secure` turns on authentication, and TLS for clients and between nodes."""
    secure_flags, connect = _secure(processes.folder) if secure else ([], {})
    ports = free_ports(7 * nodes)
    native, peer, http, amqp, kafka, sqs, redis = ([f"127.0.0.1:{port}" for port in ports[n::7]] for n in range(7))
    ready_files = [processes.folder / f"ready-{n}.json" for n in range(nodes)]
    for n in range(nodes):
        flags = ["--native", native[n], "--peer", peer[n], "--http", http[n], "--ready-file", ready_files[n]]
        flags += ["--amqp", amqp[n], "--kafka", kafka[n], "--sqs", sqs[n], "--redis", redis[n]]
        if shards > 1:
            flags += ["--shards", shards, "--shard-port-offset", 0]
        if nodes > 1:
            flags += ["--initial", ",".join(peer)]
        processes.spawn(python, "-m", "plait", "serve", "--data", f"node-{n}", *flags, *secure_flags)
    processes.wait_until(lambda: all(file.exists() for file in ready_files), "the ready files")
    first_ports = {"native": ports[0], "amqp": ports[3], "kafka": ports[4], "sqs": ports[5], "redis": ports[6]}
    return Cluster(processes, nodes, first_ports, connect=connect)


def _secure(folder: Path) -> tuple[list[str | Path], dict[str, str]]:
    """Create certificates and a password. Return the broker's flags and the client's arguments."""
    clients, nodes, password = Authority(folder, "ca"), Authority(folder, "peer-ca"), secrets.token_hex()
    (folder / "password").write_text(password)
    flags = [*tls_flags(clients.issue("server")), *peer_flags(nodes, nodes.issue("peer"))]
    connect = {"prefix": f"plaits://admin:{password}@", "tls_ca": clients.file}
    return [*flags, "--admin-password-file", folder / "password"], connect


def rabbitmq(processes: Processes, nodes: int, extra_settings: str = "", plugins: str = "") -> Cluster:
    prefix = install.rabbitmq()
    epmd_port, *ports = free_ports(1 + 2 * nodes)
    amqp, distribution = ports[:nodes], ports[nodes:]
    folders = [processes.folder / f"node-{n}" for n in range(nodes)]
    cookie = secrets.token_hex()
    environments = []
    for n, folder in enumerate(folders):
        folder.mkdir()
        (folder / ".erlang.cookie").touch(0o600)
        (folder / ".erlang.cookie").write_text(cookie)
        environments.append(rabbitmq_environment(folder, amqp[n], epmd_port, distribution[n]))
        (folder / "enabled_plugins").write_text(f"[{plugins}].")
    members = "".join(
        f"cluster_formation.classic_config.nodes.{n} = {environment['RABBITMQ_NODENAME']}\n"
        for n, environment in enumerate(environments, 1)
    )
    processes.spawn(prefix / "bin/epmd", "-address", "127.0.0.1", "-port", epmd_port)
    processes.wait_until(lambda: _accepts(epmd_port), "epmd")
    for environment in environments:
        with open(environment["RABBITMQ_CONFIG_FILE"], "a") as settings:
            settings.write(members + extra_settings)
        path = {"PATH": f"{prefix}/bin:{os.environ['PATH']}"}
        processes.spawn(prefix / "lib/rabbitmq/sbin/rabbitmq-server", variables=environment | path)
    wait_for_ports(processes, amqp)

    def has_replicas(queues: int) -> bool:
        # Each replica has a directory whose name starts with the virtual host: "/" is 2F.
        return all(len(list(folder.glob("mnesia/*/quorum/*/2F_*"))) == queues for folder in folders)

    return Cluster(processes, nodes, {"amqp": amqp[0]}, has_replicas)


def kafka(processes: Processes, nodes: int) -> Cluster:
    ports = free_ports(2 * nodes)
    addresses = [f"127.0.0.1:{port}" for port in ports]
    for command in kafka_commands(processes.folder, addresses[:nodes], addresses[nodes:]):
        processes.spawn(*command)
    wait_for_ports(processes, ports[:nodes])
    return Cluster(processes, nodes, {"kafka": ports[0]})


def kafka_commands(folder: Path, clients: list[str], controllers: list[str]) -> list[list[str | Path]]:
    """Format a data directory for each pair of addresses, and return the commands that start the nodes."""
    java, nodes = ["java", "-Xmx1g", "-cp", f"{install.kafka()}/*"], len(clients)
    files = [folder / f"node-{n}.properties" for n in range(nodes)]
    for n, file in enumerate(files):
        settings = {
            "node.id": n,
            "process.roles": "broker,controller",
            "listeners": f"PLAINTEXT://{clients[n]},CONTROLLER://{controllers[n]}",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": ",".join(f"{m}@{address}" for m, address in enumerate(controllers)),
            "log.dirs": folder / f"node-{n}",
            "min.insync.replicas": nodes // 2 + 1,
            "offsets.topic.replication.factor": nodes,
            "share.coordinator.state.topic.replication.factor": nodes,
            "share.coordinator.state.topic.min.isr": nodes // 2 + 1,
            "group.share.min.record.lock.duration.ms": 1_000,
            "auto.create.topics.enable": "false",
            "log.segment.delete.delay.ms": 0,  # frees the disk before the next workload
        }
        file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        install.run(*java, "kafka.tools.StorageTool", "format", "-t", KAFKA_CLUSTER_ID, "-c", file)
    return [[*java, "kafka.Kafka", file] for file in files]


def moto(processes: Processes, nodes: int) -> Cluster:
    """Start one process that keeps its queues in memory, whatever `nodes` is."""
    (port,) = free_ports(1)
    variables = {"AWS_ACCESS_KEY_ID": "x", "AWS_SECRET_ACCESS_KEY": "x", "AWS_EC2_METADATA_DISABLED": "true"}
    processes.spawn(install.moto(), "--host", "127.0.0.1", "--port", port, variables=variables)
    wait_for_ports(processes, [port])
    return Cluster(processes, 1, {"sqs": port})


def elasticmq(processes: Processes, nodes: int) -> Cluster:
    """Start one process that keeps its queues in memory, whatever `nodes` is."""
    (port,) = free_ports(1)
    settings = {
        "node-address.host": "127.0.0.1",
        "node-address.port": port,
        "rest-sqs.bind-hostname": "127.0.0.1",
        "rest-sqs.bind-port": port,
        "rest-stats.enabled": "false",
        "pekko.http.server.max-connections": 4096,  # for the long polls
    }
    flags = [f"-D{key}={value}" for key, value in settings.items()]
    processes.spawn("java", "-Xmx1g", *flags, "-cp", f"{install.elasticmq()}/*", "org.elasticmq.server.Main")
    wait_for_ports(processes, [port])
    return Cluster(processes, 1, {"sqs": port})


def redis(processes: Processes, nodes: int) -> Cluster:
    """Start one process that syncs before it replies, whatever `nodes` is."""
    (port,) = free_ports(1)
    durable = "--appendonly", "yes", "--appendfsync", "always", "--save", ""
    processes.spawn(install.redis() / "bin/redis-server", "--bind", "127.0.0.1", "--port", port, *durable)
    wait_for_ports(processes, [port])
    return Cluster(processes, 1, {"redis": port})


def wait_for_ports(processes: Processes, ports: list[int]) -> None:
    for port in ports:
        processes.wait_until(lambda port=port: _accepts(port), f"port {port}")


def _accepts(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
