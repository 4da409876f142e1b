"""Measure how long Kafka clients stall on Plait and on Kafka while one of three nodes has an unstable network.

Each node runs in a network namespace of its own, and the clients in a fourth, which has no route out. Needs root.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count, pairwise
from pathlib import Path
from random import Random

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from tests.chaos.cloud import profiles
from tests.compare import brokers, install
from tests.compare.hosts import running_cloud
from tests.compare.network import Network, isolate
from tests.compare.processes import Processes, run_command

PARTITIONS = 6
SETTLE_S = 10.0
STALL_S = 1.0
"""A shorter gap between two results is no stall."""
Link = tuple[int, int]
"""Two hosts. The nodes are 0, 1 and 2, and the clients are on 3."""
FAULTS: dict[str, tuple[str, Callable[[int], list[Link]], bool]] = {
    "peers": ("Cut off from its peers, repeatedly", lambda n: [(n, (n + 1) % 3), (n, (n + 2) % 3)], True),
    "all": ("Cut off from clients too, repeatedly", lambda n: [(n, m) for m in range(4) if m != n], True),
    "link": ("One peer link broken", lambda n: [(n, (n + 1) % 3)], False),
}
"""By name: the title, the links that fail with a node, and whether they keep returning."""


class Load:
    """An idempotent producer, a consumer group and transactional producers, with default settings."""

    def __init__(self, cluster: brokers.Cluster) -> None:
        self.times: dict[tuple[str, int], list[float]] = defaultdict(list)
        """When each partition or transactional producer had a result."""
        self.is_running = True
        self._settings = {"bootstrap.servers": ",".join(each.address("kafka") for each in cluster.members)}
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
def running(
    start: Callable[..., brokers.Cluster], folder: Path, profile: profiles.Profile
) -> Iterator[tuple[Network, Load, Callable]]:
    with running_cloud(folder / "hosts", 3, profile) as cloud, Processes(folder / "brokers") as processes:
        load = Load(start(processes, 3, hosts=cloud))
        for thread in load.threads:
            thread.start()

        def settle() -> None:
            began_s = time.monotonic()
            processes.wait_until(lambda: load.is_flowing_since(began_s), "results from all clients")
            time.sleep(SETTLE_S)

        settle()
        yield cloud.network, load, settle
        load.is_running = False
        for thread in load.threads:
            thread.join()


def disturb(network: Network, links: list[Link], repeats: bool, duration_s: float, random: Random) -> None:
    until_s = time.monotonic() + duration_s
    while time.monotonic() < until_s:
        for link in links:
            network.set_cut(*link, True)
        time.sleep(random.uniform(1, 6) if repeats else duration_s)
        for link in links:
            network.set_cut(*link, False)
        time.sleep(random.uniform(1, 5) if repeats else 0)


def main() -> None:
    starts = {"plait": partial(brokers.plait, python=Path(sys.executable)), "kafka": brokers.kafka}
    parser = argparse.ArgumentParser("scripts/compare --unstable", description=__doc__)
    parser.add_argument("--brokers", nargs="+", choices=starts, default=list(starts), help="default: both")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS), help="default: all")
    parser.add_argument("--victims", nargs="+", type=int, choices=range(3), default=[0, 1, 2], help="default: all")
    parser.add_argument("--fault-s", type=float, default=40, metavar="S", help="per victim (default: 40)")
    profiles.add_options(parser)
    options = parser.parse_args()
    profile = profiles.chosen(options)
    if "kafka" in options.brokers:
        install.kafka()
    isolate()
    print("| Fault | Broker | Node | Produce, s | Consume, s | Commit, s |\n|-|-|-:|-:|-:|-:|")
    for name in options.brokers:
        with tempfile.TemporaryDirectory() as folder, running(starts[name], Path(folder), profile) as parts:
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
    run_command(main)
