"""The cluster benchmark's broker processes, run on loopback and observed through /metrics."""

from __future__ import annotations

import socket
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from random import randrange

from plait import blocking
from plait.broker_process import BrokerFailed, BrokerProcess
from plait.tools.bench.harness.process_usage import cpu_seconds, memory_bytes

SCRAPE_TIMEOUT_S = 30.0
WAIT_TIMEOUT_S = 120.0
"""Timeout for the cluster to reach an expected state."""
POLL_INTERVAL_S = 0.1
IDLE_PERCENT = 5.0
"""A node that uses less than this percentage of a core for IDLE_S has finished its background work."""
IDLE_S = 1.5


class Brokers:
    """A cluster of broker processes. Each can be killed and restarted with the same addresses and data."""

    def __init__(self, folder: Path, size: int, profiles: Path | None = None) -> None:
        self._folder = folder
        self._profiles = profiles
        self._peers = [f"127.0.0.1:{port}" for port in _free_ports(size)]
        self.nodes: list[BrokerProcess] = []
        for peer in self._peers:
            self._create_node(peer, ["--initial", ",".join(self._peers)])

    @property
    def addresses(self) -> str:
        """The client addresses of all nodes, separated by commas."""
        return ",".join(node.address for node in self.nodes)

    def start(self) -> None:
        """Bootstrap the cluster and wait until every node is ready. Raises BrokerFailed."""
        for node in self.nodes:
            node.launch()
        for node in self.nodes:
            node.wait_ready()

    def add(self) -> BrokerProcess:
        """Create a node that joins the cluster when the caller starts it."""
        (port,) = _free_ports(1)
        return self._create_node(f"127.0.0.1:{port}", ["--join", ",".join(self._peers)])

    def kill(self) -> None:
        for node in self.nodes:
            node.kill()

    def stop(self) -> None:
        """Stop all nodes gracefully. Raises BrokerFailed."""
        for node in self.nodes:
            node.stop()

    def log_tails(self) -> str:
        return "\n".join(f"node {node.node_id}: {node.log_tail()}" for node in self.nodes)

    def node_by_id(self, node_id: int) -> BrokerProcess:
        return next(node for node in self.nodes if node.node_id == node_id)

    def create_topic(self, name: str, partitions: int) -> None:
        """Create a topic and wait until its partition leaders are spread across the nodes."""
        with blocking.connect(self.addresses) as client:
            client.topic(name, partitions=partitions)
        self.wait_healthy()
        self.wait_leaders_spread(name)

    def create_queue(self, name: str) -> None:
        """Create a queue and wait until it has a leader."""
        with blocking.connect(self.addresses) as client:
            client.queue(name)
        self.wait_healthy()
        self.wait_leaders_spread(name)

    def leaders(self, name: str) -> list[int]:
        """Return the leader's node ID for each partition, or 0 where the leader is unknown."""
        with blocking.connect(self.addresses) as client:
            detail = client.describe(name).details["partitions_detail"]
        return [int(partition["leader"]) for partition in detail]

    def wait_leaders_spread(self, name: str) -> list[int]:
        """Wait until all partitions have leaders, spread across nodes, and return them. Raises BrokerFailed."""
        leaders: list[int] = []

        def condition() -> bool:
            nonlocal leaders
            leaders = self.leaders(name)
            if 0 in leaders:  # a partition has no known leader yet
                return False
            most_distinct_leaders = min(len(leaders), len(self.nodes))
            return len(set(leaders)) == most_distinct_leaders

        self._wait_until(condition, lambda: f"the leaders of {name} are {leaders}")
        return leaders

    def wait_healthy(self) -> None:
        """Wait until every node is ready and every replica has caught up. Raises BrokerFailed."""
        self._wait_until(
            lambda: (
                sum(self.scrape("plait_raft_under_replicated_groups")) == 0
                and sum(self.scrape("plait_ready")) == len(self.nodes)
            ),
            lambda: "not every node is ready, or not every replica is caught up",
        )

    def wait_quiesced(self) -> list[int]:
        """Wait until all replicas are idle and stop Raft heartbeats. Return their count per node."""
        counts: list[tuple[float, float]] = []

        def condition() -> bool:
            nonlocal counts
            asleep = self.scrape("plait_raft_asleep_replicas")
            totals = self.scrape("plait_raft_replicas")
            counts = list(zip(asleep, totals, strict=True))
            return all(quiesced == total for quiesced, total in counts)

        self._wait_until(condition, lambda: f"the (quiesced, total) replica counts are {counts}")
        return [int(quiesced) for quiesced, _ in counts]

    def wait_idle(self) -> None:
        """Wait until no node has background work left. Raises BrokerFailed."""
        self._wait_until(lambda: max(self.cpu_percent(IDLE_S)) < IDLE_PERCENT, lambda: "a node is still busy")

    def scrape(self, metric: str) -> list[float]:
        """Return a metric's value on each node. An unreachable node gives NaN, which fails every comparison."""
        pages = (scrape_all(node.http) for node in self.nodes)
        return [float("nan") if page is None else page.get(metric, 0) for page in pages]

    def cpu_s(self) -> list[float]:
        return [cpu_seconds(node.pid) for node in self.nodes]

    def memory_bytes(self) -> list[int]:
        return [memory_bytes(node.pid) for node in self.nodes]

    def cpu_percent(self, seconds: float) -> list[float]:
        """Measure each node's CPU use over `seconds`, as a percentage of one core."""
        before = self.cpu_s()
        started = time.perf_counter()
        time.sleep(seconds)
        elapsed_s = time.perf_counter() - started
        return [100 * (after - earlier) / elapsed_s for after, earlier in zip(self.cpu_s(), before, strict=True)]

    def _create_node(self, peer: str, cluster_flags: list[str]) -> BrokerProcess:
        number = len(self.nodes) + 1
        client_port, http_port = _free_ports(2)
        flags = ["--peer", peer, "--http", f"127.0.0.1:{http_port}", *cluster_flags]
        variables = {}
        if self._profiles is not None:
            profile = self._profiles / f"{self._folder.name}-{number}.prof"
            variables["PLAIT_PROFILE"] = str(profile.resolve())
        node = BrokerProcess(self._folder / str(number), flags, variables, port=client_port)
        self.nodes.append(node)
        return node

    def _wait_until(self, condition: Callable[[], bool], describe: Callable[[], str]) -> None:
        deadline = time.perf_counter() + WAIT_TIMEOUT_S
        while not condition():
            if time.perf_counter() > deadline:
                raise BrokerFailed(f"after {WAIT_TIMEOUT_S:g} s {describe()}; node logs:\n{self.log_tails()}")
            time.sleep(POLL_INTERVAL_S)


@contextmanager
def brokers(folder: Path, size: int, profiles: Path | None = None) -> Iterator[Brokers]:
    """Run a cluster for the duration of the block. Raises BrokerFailed."""
    cluster = Brokers(folder, size, profiles)
    try:
        cluster.start()
        cluster.wait_healthy()
        yield cluster
        if profiles is not None:  # nodes write their profiles on a graceful exit
            cluster.stop()
    finally:
        cluster.kill()


def scrape_all(http: str) -> dict[str, float] | None:
    """Return one node's metrics, each summed over all labels, or None if the node is unreachable."""
    try:
        with urllib.request.urlopen(f"http://{http}/metrics", timeout=SCRAPE_TIMEOUT_S) as response:
            page = response.read().decode()
    except OSError:
        return None
    sums: defaultdict[str, float] = defaultdict(float)
    for line in page.splitlines():
        if not line.startswith("#"):
            series, _, value = line.rpartition(" ")
            name, _, _labels = series.partition("{")
            sums[name] += float(value)
    return dict(sums)


def _free_ports(count: int) -> list[int]:
    """Find free ports below the ephemeral range, so that no connection takes one while its node restarts."""
    ports: list[int] = []
    while len(ports) < count:
        port = randrange(10_000, 32_000)
        if port in ports:
            continue
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            ports.append(port)
    return ports
