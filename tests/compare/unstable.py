"""Measure how long Kafka clients stall on Plait and on Kafka while one of three nodes has an unstable network.

Each node runs in a network namespace of its own, and the clients in a fourth, which has no route out. Needs root.
"""

from __future__ import annotations

import argparse
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count, pairwise
from pathlib import Path
from random import Random

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from tests.compare import brokers, install
from tests.compare.processes import Processes

CLIENTS = 3
"""The index of the clients' host. The nodes are 0, 1 and 2."""
HOSTS = [f"192.0.2.{number}" for number in range(1, 5)]
KAFKA_PORT, PEER_PORT = 9092, 9093
PARTITIONS = 6
SETTLE_S = 10.0
STALL_S = 1.0
"""A shorter gap between two results is no stall."""
NOWHERE = "02:00:00:00:00:00"
Link = tuple[int, int]
FAULTS: dict[str, tuple[str, Callable[[int], list[Link]], bool]] = {
    "peers": ("Cut off from its peers, repeatedly", lambda n: [(n, (n + 1) % 3), (n, (n + 2) % 3)], True),
    "all": ("Cut off from clients too, repeatedly", lambda n: [(n, m) for m in range(4) if m != n], True),
    "link": ("One peer link broken", lambda n: [(n, (n + 1) % 3)], False),
}
"""By name: the title, the links that fail with a node, and whether they keep returning."""


class Network:
    """Hosts on one bridge. A cut link drops packets silently, so TCP backs off as on a real network."""

    def __init__(self, processes: Processes) -> None:
        self._enter: list[list[str]] = []
        self._ip(CLIENTS, "link add bridge0 up type bridge", "link set lo up")
        self._ip(CLIENTS, f"addr add {HOSTS[CLIENTS]}/24 dev bridge0")
        for node in range(3):
            holder = processes.spawn("unshare", "--net", "sleep", "infinity")
            path = f"/proc/{holder.pid}/ns/net"
            processes.wait_until(lambda: os.readlink(path) != os.readlink("/proc/self/ns/net"), path)  # noqa: B023
            self._enter.append(["nsenter", f"--net={path}"])
            self._ip(CLIENTS, f"link add n{node} up master bridge0 type veth peer name eth0 netns {holder.pid}")
            self._ip(node, "link set lo up", "link set eth0 up", f"addr add {HOSTS[node]}/24 dev eth0")

    def on(self, host: int) -> list[str]:
        return [] if host == CLIENTS else self._enter[host]

    def set(self, links: list[Link], is_cut: bool) -> None:
        for link in links:
            for source, target in link, link[::-1]:
                where = f"{HOSTS[target]} dev {'bridge0' if source == CLIENTS else 'eth0'}"
                self._ip(source, f"neigh replace {where} lladdr {NOWHERE}" if is_cut else f"neigh del {where}")

    def close(self) -> None:
        self._ip(CLIENTS, *(f"link del {name}" for name in ("n0", "n1", "n2", "bridge0")))

    def _ip(self, host: int, *commands: str) -> None:
        subprocess.run([*self.on(host), "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def start_plait(processes: Processes, network: Network) -> None:
    initial = ",".join(f"{host}:{PEER_PORT}" for host in HOSTS[:3])
    for node, host in enumerate(HOSTS[:3]):
        flags = ["--native", f"{host}:4150", "--peer", f"{host}:{PEER_PORT}", "--kafka", f"{host}:{KAFKA_PORT}"]
        flags += ["--data", f"node-{node}", "--initial", initial, "--insecure"]
        processes.spawn(*network.on(node), sys.executable, "-m", "plait", "serve", *flags)


def start_kafka(processes: Processes, network: Network) -> None:
    clients, controllers = ([f"{host}:{port}" for host in HOSTS[:3]] for port in (KAFKA_PORT, PEER_PORT))
    for node, command in enumerate(brokers.kafka_commands(processes.folder, clients, controllers)):
        processes.spawn(*network.on(node), *command)


class Load:
    """An idempotent producer, a consumer group and transactional producers, with default settings."""

    def __init__(self) -> None:
        self.times: dict[tuple[str, int], list[float]] = defaultdict(list)
        """When each partition or transactional producer had a result."""
        self.is_running = True
        self._settings = {"bootstrap.servers": ",".join(f"{each}:{KAFKA_PORT}" for each in HOSTS[:3])}
        self._settings["log_level"] = "0"
        admin = AdminClient(self._settings)
        while len(admin.list_topics(timeout=120).brokers) < 3:
            time.sleep(0.5)
        for created in admin.create_topics([NewTopic(name, PARTITIONS, 3) for name in ("a", "b")]).values():
            created.result()
        programs = [(self._produce,), (self._consume,), *((self._transact, number) for number in range(3))]
        self.threads = [threading.Thread(target=run, args=rest, daemon=True) for run, *rest in programs]

    def _note(self, kind: str, number: int) -> None:
        self.times[kind, number].append(time.monotonic())

    def _produce(self) -> None:
        producer = Producer(self._settings | {"enable.idempotence": True})
        while self.is_running:
            for number in range(PARTITIONS):
                producer.produce("a", b"x" * 100, partition=number, on_delivery=self._on_delivery)
            time.sleep(0.05)
            producer.poll(0)

    def _on_delivery(self, error: object, message) -> None:
        if error is None:
            self._note("produce", message.partition())

    def _consume(self) -> None:
        consumer = Consumer(self._settings | {"group.id": "readers", "auto.offset.reset": "earliest"})
        consumer.subscribe(["a"])
        while self.is_running:
            if (message := consumer.poll(0.1)) is not None and not message.error():
                self._note("consume", message.partition())
        consumer.close()

    def _transact(self, number: int) -> None:
        while self.is_running:
            with suppress(KafkaException):  # a new producer aborts what the failed one left
                producer = Producer(self._settings | {"transactional.id": f"writer-{number}"})
                producer.init_transactions(60)
                for partition in count():
                    producer.begin_transaction()
                    producer.produce("b", b"x", partition=partition % PARTITIONS)
                    producer.commit_transaction(60)
                    self._note("commit", number)
                    time.sleep(0.1)
                    if not self.is_running:
                        return

    def is_flowing_since(self, time_s: float) -> bool:
        return len(self.times) == 2 * PARTITIONS + 3 and all(each[-1] > time_s for each in self.times.values())

    def stalls(self, kind: str, from_s: float) -> tuple[float, float]:
        """Return the longest gap, and the sum of the stalls of the partition or producer that had the most."""
        series = [[at for at in times if at > from_s] for key, times in self.times.items() if key[0] == kind]
        gaps = [[later - at for at, later in pairwise([from_s, *times])] for times in series]
        return max(map(max, gaps)), max(sum(gap for gap in each if gap > STALL_S) for each in gaps)


@contextmanager
def running(start: Callable[[Processes, Network], None], folder: Path) -> Iterator[tuple[Network, Load, Callable]]:
    with Processes(folder) as processes:
        network = Network(processes)
        start(processes, network)
        processes.wait_until(lambda: all(_accepts(host) for host in HOSTS[:3]), "the Kafka listeners")
        load = Load()
        for thread in load.threads:
            thread.start()

        def settle() -> None:
            began_s = time.monotonic()
            processes.wait_until(lambda: load.is_flowing_since(began_s), "results from all clients")
            time.sleep(SETTLE_S)

        settle()
        yield network, load, settle
        load.is_running = False
        for thread in load.threads:
            thread.join()
        network.close()


def _accepts(host: str) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, KAFKA_PORT)) == 0


def disturb(network: Network, links: list[Link], repeats: bool, duration_s: float, random: Random) -> None:
    until_s = time.monotonic() + duration_s
    while time.monotonic() < until_s:
        network.set(links, True)
        time.sleep(random.uniform(1, 6) if repeats else duration_s)
        network.set(links, False)
        time.sleep(random.uniform(1, 5) if repeats else 0)


def main() -> None:
    starts = {"plait": start_plait, "kafka": start_kafka}
    parser = argparse.ArgumentParser("scripts/compare --unstable", description=__doc__)
    parser.add_argument("--brokers", nargs="+", choices=starts, default=list(starts), help="default: both")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS), help="default: all")
    parser.add_argument("--victims", nargs="+", type=int, choices=range(3), default=[0, 1, 2], help="default: all")
    parser.add_argument("--fault-s", type=float, default=40, metavar="S", help="per victim (default: 40)")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.isolated:
        if "kafka" in options.brokers:
            install.kafka()
        os.execvp(
            "unshare", ["unshare", "--net", sys.executable, "-m", __spec__.name, *sys.argv[1:], "--isolated"]
        )
    print("| Fault | Broker | Node | Produce, s | Consume, s | Commit, s |\n|-|-|-:|-:|-:|-:|")
    for name in options.brokers:
        with tempfile.TemporaryDirectory() as folder, running(starts[name], Path(folder, name)) as parts:
            network, load, settle = parts
            for title, links_of, repeats in (FAULTS[each] for each in options.faults):
                for victim in options.victims:
                    began_s = time.monotonic()
                    disturb(network, links_of(victim), repeats, options.fault_s, Random(victim))
                    settle()
                    stalls = (load.stalls(kind, began_s) for kind in ("produce", "consume", "commit"))
                    cells = [f"{longest:.1f} ({total:.0f})" for longest, total in stalls]
                    print("|", " | ".join([title, name.title(), str(victim + 1), *cells]), "|", flush=True)


if __name__ == "__main__":
    main()
