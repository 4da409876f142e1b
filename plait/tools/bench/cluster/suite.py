"""The benchmarks of `plait bench cluster`. Each runs on a fresh cluster."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import median

from plait.common.progress import Progress
from plait.tools.bench.cluster.brokers import POLL_INTERVAL_S, Brokers, brokers
from plait.tools.bench.cluster.clients import clients, combined_rate, cpu_cost, rate_between
from plait.tools.bench.cluster.delivery_suite import DeliverySuite
from plait.tools.bench.cluster.plan import CLUSTER_TARGETS, CLUSTER_WORKLOAD, Job, Sizes
from plait.tools.bench.cluster.scale_suite import ScaleSuite
from plait.tools.bench.harness.results import Measurement
from plait.tools.bench.single.suite import LoadFailed

MB = 10**6
LARGE_RECORD_DIVISOR = 5
"""Runs with 1 KB records publish this many times fewer records than runs with 100-byte records."""
SETTLE_S = 2.0
"""Wait for background work to finish before measuring an idle node."""
BUSY_S = 0.3
"""How long to publish before killing a node, when measuring failover under load."""
REBALANCE_TIMEOUT_S = 300.0
"""Timeout for replicas to move to a new node."""
WARM_S = 2.0
"""Producer warm-up before the rate is measured."""


class ClusterSuite:
    def __init__(self, folder: Path, sizes: Sizes, profiles: Path | None = None) -> None:
        self._folder = folder
        self._sizes = sizes
        self._profiles = profiles
        scale = ScaleSuite(folder, sizes, profiles)
        self.parts: dict[str, Callable[[], Iterator[Measurement]]] = {
            "batched": self.batched,
            "through": self.through,
            "failover": self.failover,
            "join": self.join,
            "queues": self.queues,
            "delivery": DeliverySuite(folder / "delivery", sizes, profiles).measure,
            "scale": scale.one_node,
            "scale-failover": scale.three_nodes,
        }

    def batched(self) -> Iterator[Measurement]:
        """Measure the throughput of several producers, connected to different nodes, on one topic."""
        sizes = self._sizes
        workload = CLUSTER_WORKLOAD
        targets = CLUSTER_TARGETS
        with brokers(self._folder / "batched", workload.nodes, self._profiles) as cluster:
            what = f"publish, {sizes.producers} producers, {workload.small_bytes} bytes"
            rate, note = self._measure_publish(cluster, workload.small_bytes, sizes.records)
            yield Measurement(what=what, measured=rate, unit="records/s", target=targets.publish_rate, note=note)
            what = f"publish, {sizes.producers} producers, {workload.large_bytes:,} bytes"
            rate, note = self._measure_publish(
                cluster, workload.large_bytes, sizes.records // LARGE_RECORD_DIVISOR
            )
            mb = rate * workload.large_bytes / MB
            yield Measurement(what=what, measured=mb, unit="MB/s", target=targets.publish_mb, note=note)

    def through(self) -> Iterator[Measurement]:
        """Compare publishing directly to the leader with forwarding through another node."""
        sizes = self._sizes
        workload = CLUSTER_WORKLOAD
        rates: dict[str, list[float]] = {"direct": [], "through": []}
        with brokers(self._folder / "through", workload.nodes, self._profiles) as cluster:
            cluster.create_topic("through", partitions=1)
            with Progress("direct and forwarded publishes", 2 * sizes.rounds, "rounds") as bar:
                for _ in range(sizes.rounds):
                    (leader,) = cluster.wait_leaders_spread("through")
                    other = next(node for node in cluster.nodes if node.node_id != leader)
                    for mode, node in (("direct", cluster.node_by_id(leader)), ("through", other)):
                        work = Job("publish", node.address, "through", sizes.records, workload.small_bytes)
                        with clients([work], self._profiles) as (client,):
                            client.start()
                            rates[mode].append(combined_rate([client.wait_result()]))
                        bar.advance(1)
        ratios = [through / direct for direct, through in zip(rates["direct"], rates["through"], strict=True)]
        yield Measurement(what="one partition, to its leader", measured=median(rates["direct"]), unit="records/s")
        yield Measurement(
            what="one partition, through another node", measured=median(rates["through"]), unit="records/s"
        )
        yield Measurement(
            what="through another node / to the leader",
            measured=median(ratios),
            unit="",
            target=CLUSTER_TARGETS.forwarded_ratio,
            note=f"{min(ratios):.2f} to {max(ratios):.2f} in {sizes.rounds} rounds",
        )

    def failover(self) -> Iterator[Measurement]:
        """Measure the time from killing a node until publishes to all partitions succeed."""
        kills = self._sizes.kills
        workload = CLUSTER_WORKLOAD
        times: dict[str, list[float]] = {"busy": [], "quiet": []}
        with (
            brokers(self._folder / "failover", workload.nodes, self._profiles) as cluster,
            Progress("killing nodes", kills, "nodes") as bar,
        ):
            cluster.create_topic("failover", workload.partitions)
            for number in range(kills):
                mode = "quiet" if number % 2 else "busy"
                times[mode].append(self._time_failover(cluster, "failover", BUSY_S if mode == "busy" else 0.0))
                bar.advance(1)
        medians = [f"{mode} {median(seconds):.2f} s" for mode, seconds in times.items() if seconds]
        all_times = times["busy"] + times["quiet"]
        yield Measurement(
            what=f"publishing again after SIGKILL, median of {kills}",
            measured=median(all_times),
            unit="s",
            target=CLUSTER_TARGETS.failover_s,
            at_most=True,
            note=f"to each of {workload.partitions} partitions; medians: " + ", ".join(medians),
        )
        yield Measurement(what="publishing again after SIGKILL, longest", measured=max(all_times), unit="s")

    def join(self) -> Iterator[Measurement]:
        """Measure publish throughput while a fourth node joins."""
        sizes = self._sizes
        workload = CLUSTER_WORKLOAD
        with (
            brokers(self._folder / "join", workload.nodes, self._profiles) as cluster,
            Progress("a fourth node joins", None, "") as _,
        ):
            cluster.create_topic("join", workload.moved_partitions)
            # The scenario "stream" publishes until it is stopped, so it needs no record count.
            work = self._jobs(
                cluster, scenario="stream", name="join", records=0, record_bytes=workload.small_bytes
            )
            with clients(work, self._profiles) as producers:
                for client in producers:
                    client.start()
                time.sleep(WARM_S)
                started_s = time.perf_counter()
                time.sleep(sizes.join_s)
                join_started_s = time.perf_counter()
                cluster.add().start()
                replicas_note = _wait_rebalanced(cluster)
                rebalanced_s = time.perf_counter()
                time.sleep(POLL_INTERVAL_S * 10)  # let the clients report a sample after `rebalanced_s`
                for client in producers:
                    client.stop()
                for client in producers:
                    client.wait_result()
                before = sum(rate_between(client.samples, started_s, join_started_s) for client in producers)
                during = sum(rate_between(client.samples, join_started_s, rebalanced_s) for client in producers)
        yield Measurement(what="publish, before a node joins", measured=before, unit="records/s")
        yield Measurement(
            what="publish while it joins / before",
            measured=during / before,
            unit="",
            target=CLUSTER_TARGETS.join_ratio,
            note=f"{during:,.0f} records/s; {replicas_note}",
        )
        yield Measurement(
            what="its share of replicas there, from its start", measured=rebalanced_s - join_started_s, unit="s"
        )

    def queues(self) -> Iterator[Measurement]:
        """Measure the creation rate, memory and idle CPU use of many queues."""
        count = self._sizes.queues
        workload = CLUSTER_WORKLOAD
        targets = CLUSTER_TARGETS
        with brokers(self._folder / "queues", workload.nodes, self._profiles) as cluster:
            time.sleep(SETTLE_S)
            memory_before = cluster.memory_bytes()
            work = Job("create", cluster.addresses, "queue", count)
            with (
                Progress(f"{count:,} queues", count, "queues") as bar,
                clients([work], self._profiles) as (client,),
            ):
                before_s = sum(cluster.cpu_s())
                client.start()
                done = client.wait_result(bar.advance)
                used_ms = (sum(cluster.cpu_s()) - before_s) / count * 1000
            cluster.wait_healthy()
            quiesced = cluster.wait_quiesced()
            time.sleep(SETTLE_S)
            memory = cluster.memory_bytes()
            cpu_percents = cluster.cpu_percent(self._sizes.idle_s)
        yield Measurement(
            what=f"make {count:,} queues",
            measured=combined_rate([done]),
            unit="queues/s",
            target=targets.create_rate,
            note=f"{workload.concurrent_creates} in flight; "
            f"{used_ms:.1f} ms of processor time of all nodes for each",
        )
        yield Measurement(
            what=f"{count:,} queues, memory",
            measured=max(memory) / MB,
            unit="MB",
            target=targets.queues_mb,
            at_most=True,
            note=f"of the largest node; without queues {max(memory_before) / MB:.0f} MB",
        )
        yield Measurement(
            what=f"{count:,} queues, idle processor",
            measured=max(cpu_percents),
            unit="% of a core",
            target=targets.queues_idle_percent,
            at_most=True,
            note=f"of the busiest node; {min(quiesced):,} replicas sleep",
        )

    def _jobs(self, cluster: Brokers, scenario: str, name: str, records: int, record_bytes: int) -> list[Job]:
        """Build one job per producer, assigning nodes round-robin."""
        addresses = [node.address for node in cluster.nodes]
        records_per_job = records // self._sizes.producers
        return [
            Job(scenario, addresses[number % len(addresses)], name, records_per_job, record_bytes)
            for number in range(self._sizes.producers)
        ]

    def _measure_publish(self, cluster: Brokers, record_bytes: int, records: int) -> tuple[float, str]:
        """Return the median combined publish rate, and a note on its range and CPU cost."""
        name = f"batched-{record_bytes}"
        rates = []
        costs = []
        cluster.create_topic(name, CLUSTER_WORKLOAD.partitions)
        with Progress(f"records of {record_bytes} bytes", self._sizes.rounds, "rounds") as bar:
            for _ in range(self._sizes.rounds):
                with clients(
                    self._jobs(cluster, "publish", name, records, record_bytes), self._profiles
                ) as producers:
                    before_s = sum(cluster.cpu_s())
                    for client in producers:
                        client.start()
                    results = [client.wait_result() for client in producers]
                    costs.append(cpu_cost(results, sum(cluster.cpu_s()) - before_s))
                rates.append(combined_rate(results))
                bar.advance(1)
        rounds = f"{min(rates):,.0f} to {max(rates):,.0f} records/s in {self._sizes.rounds} rounds"
        return median(rates), f"{rounds}; {costs[-1]}"

    def _time_failover(self, cluster: Brokers, name: str, busy_s: float) -> float:
        """Kill and restart the node that leads the most partitions. Return the failover time in seconds.

        The client publishes for `busy_s` before the kill. With 0, the Raft groups are instead left to quiesce:
        they stop their heartbeats when idle.
        """
        leaders = cluster.wait_leaders_spread(name)
        victim = cluster.node_by_id(max(leaders, key=leaders.count))
        others = ",".join(node.address for node in cluster.nodes if node is not victim)
        is_quiet = busy_s == 0
        if is_quiet:
            cluster.wait_quiesced()
        work = Job("failover", others, name, partitions=len(leaders), kill_pid=victim.pid, busy_s=busy_s)
        with clients([work], self._profiles) as (client,):
            if is_quiet:
                cluster.wait_quiesced()  # the client's warm-up woke the replicas
            client.start()
            result = client.wait_result()
        victim.kill()  # reap the process, which the client has killed
        victim.start()
        cluster.wait_healthy()
        return result.ended_s - result.started_s


def _wait_rebalanced(nodes: Brokers) -> str:
    """Wait until replicas are balanced across the nodes, and describe the counts. Raises LoadFailed."""
    deadline = time.perf_counter() + REBALANCE_TIMEOUT_S
    while True:
        held = nodes.scrape("plait_raft_replicas")
        behind = sum(nodes.scrape("plait_raft_under_replicated_groups"))
        if max(held) - min(held) <= 1 and not behind:
            return "replicas: " + ", ".join(f"{count:.0f}" for count in held)
        if time.perf_counter() > deadline:
            raise LoadFailed(
                f"after {REBALANCE_TIMEOUT_S:g} s the nodes have {held} replicas "
                f"and {behind} groups are under-replicated"
            )
        time.sleep(POLL_INTERVAL_S)
