"""Starts clusters of Plait and its peers on free ports, with default settings where possible."""

from __future__ import annotations

import json
import os
import secrets
import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.chaos.boxes import free_ports
from tests.compare import install
from tests.compare.hosts import LOOPBACK, Cloud, Hosts
from tests.compare.processes import Processes
from tests.differential.servers import rabbitmq_environment
from tests.integration.secured import Authority, peer_flags, tls_flags

KAFKA_CLUSTER_ID = "cGxhaXQtY29tcGFyZS0wMQ"
PLAIT_LISTENERS = ("native", "peer", "http", "amqp", "kafka", "sqs", "redis")


@dataclass(frozen=True)
class Member:
    """One node of a cluster."""

    pid: int
    ip: str
    ports: dict[str, int]
    variables: dict[str, str] = field(default_factory=dict)
    """What the broker's command line tools need to reach this node."""

    def address(self, listener: str) -> str:
        return f"{self.ip}:{self.ports[listener]}"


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
    hosts: Hosts = LOOPBACK
    members: list[Member] = field(default_factory=list)
    start_spare: Callable[[], Member] | None = None
    """Starts a node that joins on the next host, and waits until it accepts clients."""

    @property
    def ip(self) -> str:
        """Of the first node."""
        return self.hosts.ip(0)


def plait(
    processes: Processes,
    nodes: int,
    python: Path,
    secure: bool = False,
    shards: int = 1,
    hosts: Hosts = LOOPBACK,
    more_flags: Sequence[str] = (),
) -> Cluster:
    """`secure` turns on authentication, and TLS for clients and between nodes."""
    secure_flags, connect = _secure(processes.folder) if secure else ([], {})
    ports = [_ports(*PLAIT_LISTENERS) for _ in range(nodes)]
    peers = ",".join(f"{hosts.ip(n)}:{ports[n]['peer']}" for n in range(nodes))

    def start(n: int, own_ports: dict[str, int]) -> Member:
        flags = ["--data", f"node-{n}", "--ready-file", ready_file(n), *secure_flags, *more_flags]
        for listener, port in own_ports.items():
            flags += [f"--{listener}", f"{hosts.ip(n)}:{port}"]
        if shards > 1:
            flags += ["--shards", shards, "--shard-port-offset", 0]
        if isinstance(hosts, Cloud):
            flags += ["--insecure", "--rack", hosts.zone(n)]
        if n >= nodes:
            flags += ["--join", peers]
        elif nodes > 1:
            flags += ["--initial", peers]
        process = processes.spawn(*hosts.on(n), python, "-m", "plait", "serve", *flags)
        return Member(process.pid, hosts.ip(n), own_ports)

    def ready_file(n: int) -> Path:
        return processes.folder / f"ready-{n}.json"

    def start_spare() -> Member:
        member = start(nodes, _ports(*PLAIT_LISTENERS))
        processes.wait_until(ready_file(nodes).exists, "the new node's ready file")
        return member

    members = [start(n, ports[n]) for n in range(nodes)]
    processes.wait_until(lambda: all(ready_file(n).exists() for n in range(nodes)), "the ready files")
    return Cluster(
        processes, nodes, ports[0], connect=connect, hosts=hosts, members=members, start_spare=start_spare
    )


def _ports(*names: str) -> dict[str, int]:
    return dict(zip(names, free_ports(len(names)), strict=True))


def _secure(folder: Path) -> tuple[list[str | Path], dict[str, str]]:
    """Create certificates and a password. Return the broker's flags and the client's arguments."""
    clients, nodes, password = Authority(folder, "ca"), Authority(folder, "peer-ca"), secrets.token_hex()
    (folder / "password").write_text(password)
    flags = [*tls_flags(clients.issue("server")), *peer_flags(nodes, nodes.issue("peer"))]
    connect = {"prefix": f"plaits://admin:{password}@", "tls_ca": clients.file}
    return [*flags, "--admin-password-file", folder / "password"], connect


def rabbitmq(
    processes: Processes, nodes: int, extra_settings: str = "", plugins: str = "", hosts: Hosts = LOOPBACK
) -> Cluster:
    prefix = install.rabbitmq()
    (epmd_port,) = free_ports(1)
    ports = [_ports("amqp", "distribution") for _ in range(nodes + 1)]
    folders = [processes.folder / f"node-{n}" for n in range(nodes)]
    cookie = secrets.token_hex()

    def configure(n: int) -> dict[str, str]:
        folder = processes.folder / f"node-{n}"
        folder.mkdir()
        (folder / ".erlang.cookie").touch(0o600)
        (folder / ".erlang.cookie").write_text(cookie)
        environment = rabbitmq_environment(folder, ports[n]["amqp"], epmd_port, ports[n]["distribution"])
        environment["PATH"] = f"{prefix}/bin:{os.environ['PATH']}"
        (folder / "enabled_plugins").write_text(f"[{plugins}].")
        if isinstance(hosts, Cloud):
            _move_rabbitmq(environment, hosts.ip(n))
        return environment

    def start(n: int) -> Member:
        ip = hosts.ip(n)
        if not _accepts(ip, epmd_port):
            processes.spawn(*hosts.on(n), prefix / "bin/epmd", "-address", ip, "-port", epmd_port)
            wait_for_ports(processes, [epmd_port], ip)
        with open(environments[n]["RABBITMQ_CONFIG_FILE"], "a") as settings:
            for number, each in enumerate(environments, 1):
                settings.write(f"cluster_formation.classic_config.nodes.{number} = {each['RABBITMQ_NODENAME']}\n")
            settings.write(extra_settings)
        server = prefix / "lib/rabbitmq/sbin/rabbitmq-server"
        process = processes.spawn(*hosts.on(n), server, variables=environments[n])
        return Member(process.pid, ip, ports[n], environments[n])

    def start_spare() -> Member:
        environments.append(configure(nodes))
        member = start(nodes)
        _wait_for_members(processes, [member], "amqp")
        return member

    def has_replicas(queues: int) -> bool:
        # Each replica has a directory whose name starts with the virtual host: "/" is 2F.
        return all(len(list(folder.glob("mnesia/*/quorum/*/2F_*"))) == queues for folder in folders)

    environments = [configure(n) for n in range(nodes)]
    members = [start(n) for n in range(nodes)]
    _wait_for_members(processes, members, "amqp")
    return Cluster(processes, nodes, ports[0], has_replicas, hosts=hosts, members=members, start_spare=start_spare)


def _move_rabbitmq(environment: dict[str, str], ip: str) -> None:
    """Change a node's settings from loopback to the address of its own host."""
    file = Path(environment["RABBITMQ_CONFIG_FILE"])
    file.write_text(file.read_text().replace("127.0.0.1", ip) + "loopback_users = none\n")
    flags = "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"
    environment[flags] = environment[flags].replace("127,0,0,1", ip.replace(".", ","))
    environment["RABBITMQ_NODENAME"] = f"rabbit@{ip}"
    environment["RABBITMQ_USE_LONGNAME"] = "true"


def kafka(processes: Processes, nodes: int, hosts: Hosts = LOOPBACK) -> Cluster:
    ports = [_ports("kafka", "controller") for _ in range(nodes + 1)]
    voters = ",".join(f"{n}@{hosts.ip(n)}:{ports[n]['controller']}" for n in range(nodes))

    def format_storage(n: int) -> Path:
        settings = _kafka_settings(nodes) | {
            "node.id": n,
            "process.roles": "broker",
            "listeners": f"PLAINTEXT://{hosts.ip(n)}:{ports[n]['kafka']}",
            "controller.quorum.voters": voters,
            "log.dirs": processes.folder / f"node-{n}",
        }
        if n < nodes:
            settings["process.roles"] += ",controller"
            settings["listeners"] += f",CONTROLLER://{hosts.ip(n)}:{ports[n]['controller']}"
        if isinstance(hosts, Cloud):
            settings["broker.rack"] = hosts.zone(n)
            settings["replica.selector.class"] = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
        file = processes.folder / f"node-{n}.properties"
        file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        install.run(*_kafka_java(), "kafka.tools.StorageTool", "format", "-t", KAFKA_CLUSTER_ID, "-c", file)
        return file

    def start(n: int, file: Path) -> Member:
        process = processes.spawn(*hosts.on(n), *_kafka_java(), "kafka.Kafka", file)
        return Member(process.pid, hosts.ip(n), ports[n])

    def start_spare() -> Member:
        member = start(nodes, format_storage(nodes))
        _wait_for_members(processes, [member], "kafka")
        return member

    files = [format_storage(n) for n in range(nodes)]  # first, because the start time excludes it
    members = [start(n, file) for n, file in enumerate(files)]
    _wait_for_members(processes, members, "kafka")
    return Cluster(processes, nodes, ports[0], hosts=hosts, members=members, start_spare=start_spare)


def _kafka_java() -> list[str]:
    return ["java", "-Xmx1g", "-cp", f"{install.kafka()}/*"]


def _kafka_settings(nodes: int) -> dict[str, object]:
    return {
        "controller.listener.names": "CONTROLLER",
        "min.insync.replicas": nodes // 2 + 1,
        "offsets.topic.replication.factor": nodes,
        "transaction.state.log.replication.factor": nodes,
        "transaction.state.log.min.isr": nodes // 2 + 1,
        "share.coordinator.state.topic.replication.factor": nodes,
        "share.coordinator.state.topic.min.isr": nodes // 2 + 1,
        "group.share.min.record.lock.duration.ms": 1_000,
        "auto.create.topics.enable": "false",
        "log.segment.delete.delay.ms": 0,  # frees the disk before the next workload
    }


def moto(processes: Processes, nodes: int, hosts: Hosts = LOOPBACK) -> Cluster:
    """Start one process that keeps its queues in memory, whatever `nodes` is."""
    (port,) = free_ports(1)
    variables = {"AWS_ACCESS_KEY_ID": "x", "AWS_SECRET_ACCESS_KEY": "x", "AWS_EC2_METADATA_DISABLED": "true"}
    processes.spawn(*hosts.on(0), install.moto(), "--host", hosts.ip(0), "--port", port, variables=variables)
    wait_for_ports(processes, [port], hosts.ip(0))
    return Cluster(processes, 1, {"sqs": port}, hosts=hosts)


def elasticmq(processes: Processes, nodes: int, hosts: Hosts = LOOPBACK) -> Cluster:
    """Start one process that keeps its queues in memory, whatever `nodes` is."""
    (port,) = free_ports(1)
    settings = {
        "node-address.host": hosts.ip(0),
        "node-address.port": port,
        "rest-sqs.bind-hostname": hosts.ip(0),
        "rest-sqs.bind-port": port,
        "rest-stats.enabled": "false",
        "pekko.http.server.max-connections": 4096,  # for the long polls
    }
    flags = [f"-D{key}={value}" for key, value in settings.items()]
    processes.spawn(
        *hosts.on(0), "java", "-Xmx1g", *flags, "-cp", f"{install.elasticmq()}/*", "org.elasticmq.server.Main"
    )
    wait_for_ports(processes, [port], hosts.ip(0))
    return Cluster(processes, 1, {"sqs": port}, hosts=hosts)


def redis(processes: Processes, nodes: int, hosts: Hosts = LOOPBACK) -> Cluster:
    """Start one process that syncs before it replies, whatever `nodes` is."""
    (port,) = free_ports(1)
    member = _start_redis(processes, hosts, 0, port)
    return Cluster(processes, 1, {"redis": port}, hosts=hosts, members=[member])


def replicated_redis(processes: Processes, nodes: int, hosts: Hosts = LOOPBACK) -> Cluster:
    """Start a master and replicas that all sync. The client waits for a majority after each write."""
    master_port, *replica_ports = free_ports(nodes)
    _start_redis(processes, hosts, 0, master_port, "--repl-diskless-sync-delay", 0)
    for n, port in enumerate(replica_ports, 1):
        _start_redis(processes, hosts, n, port, "--replicaof", hosts.ip(0), master_port)

    def have_all_synced() -> bool:
        cli = install.redis() / "bin/redis-cli"
        report = install.run(cli, "-h", hosts.ip(0), "-p", str(master_port), "INFO", "replication")
        return report.count("state=online") == nodes - 1

    processes.wait_until(have_all_synced, "the replicas")
    return Cluster(processes, nodes, {"redis": master_port}, connect={"replicas": str(nodes // 2)}, hosts=hosts)


def _start_redis(processes: Processes, hosts: Hosts, n: int, port: int, *more: object) -> Member:
    folder = processes.folder / f"node-{n}"
    folder.mkdir()
    durable = "--dir", folder, "--appendonly", "yes", "--appendfsync", "always", "--save", ""
    listener = ["--bind", hosts.ip(n), "--port", port]
    if isinstance(hosts, Cloud):
        listener += ["--protected-mode", "no"]
    process = processes.spawn(*hosts.on(n), install.redis() / "bin/redis-server", *listener, *durable, *more)
    wait_for_ports(processes, [port], hosts.ip(n))
    return Member(process.pid, hosts.ip(n), {"redis": port})


def nats(processes: Processes, nodes: int, hosts: Hosts = LOOPBACK) -> Cluster:
    """Start servers whose JetStream syncs every write."""
    ports = [_ports("nats", "route") for _ in range(nodes)]
    routes = [f"nats://{hosts.ip(n)}:{ports[n]['route']}" for n in range(nodes)]
    for n in range(nodes):
        settings = {
            "server_name": f"node-{n}",
            "listen": f"{hosts.ip(n)}:{ports[n]['nats']}",
            "jetstream": {"store_dir": str(processes.folder / f"node-{n}"), "sync_interval": "always"},
            "cluster": {"name": "compare", "listen": f"{hosts.ip(n)}:{ports[n]['route']}", "routes": routes},
        }
        file = processes.folder / f"node-{n}.conf"
        file.write_text(json.dumps(settings))
        processes.spawn(*hosts.on(n), install.nats(), "--config", file)

    def has_leader() -> bool:
        return any("metadata leader" in log.read_text() for log in processes.folder.glob("*.log"))

    processes.wait_until(has_leader, "JetStream's election")
    return Cluster(processes, nodes, ports[0], hosts=hosts)


def wait_for_ports(processes: Processes, ports: list[int], ip: str = "127.0.0.1") -> None:
    for port in ports:
        processes.wait_until(lambda port=port: _accepts(ip, port), f"port {port}")


def _wait_for_members(processes: Processes, members: list[Member], listener: str) -> None:
    for member in members:
        wait_for_ports(processes, [member.ports[listener]], member.ip)


def _accepts(ip: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((ip, port)) == 0
