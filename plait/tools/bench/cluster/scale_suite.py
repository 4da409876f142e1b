"""The benchmarks of `plait bench cluster` with many idle queues, on one node and on three."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

from plait.common.progress import Progress
from plait.tools.bench.cluster.brokers import Brokers, brokers, scrape_all
from plait.tools.bench.cluster.clients import clients, combined_rate
from plait.tools.bench.cluster.plan import CLUSTER_TARGETS, CLUSTER_WORKLOAD, Job, Sizes
from plait.tools.bench.harness.results import Measurement

MIB = 1 << 20
NAME = "idle"
STOP_S = 0.2
"""Time between SIGTERM and SIGKILL in an interrupted stop."""
SCRAPE_EVERY_S = 1.0


class ScaleSuite:
    def __init__(self, folder: Path, sizes: Sizes, profiles: Path | None = None) -> None:
        self._folder = folder
        self._count = sizes.idle_queues
        self._scrape_s = sizes.scrape_s
        self._profiles = profiles

    def one_node(self) -> Iterator[Measurement]:
        """Measure the memory, the restart and the queue metrics of a node that leads all queues."""
        with brokers(self._folder / "scale", 1, self._profiles) as cluster:
            yield from self._use_queues(cluster, "one node")
            yield self._restart(cluster)
            yield self._scrape_under_load(cluster, "one node")

    def three_nodes(self) -> Iterator[Measurement]:
        """Measure the memory, the queue metrics and a failover with three replicas of each queue."""
        with brokers(self._folder / "scale-failover", CLUSTER_WORKLOAD.nodes, self._profiles) as cluster:
            yield from self._use_queues(cluster, "three nodes")
            yield self._scrape_under_load(cluster, "three nodes")
            yield from self._fail_over(cluster)

    def _use_queues(self, cluster: Brokers, where: str) -> Iterator[Measurement]:
        count = self._count
        empty = max(cluster.memory_bytes())
        with (
            Progress(f"{count:,} queues on {where}", count, "queues") as bar,
            clients([Job("use", cluster.addresses, NAME, count)], self._profiles) as (client,),
        ):
            client.start()
            done = client.wait_result(bar.advance)
        cluster.wait_idle()
        yield Measurement(
            what=f"{where}, create and use {count:,} queues", measured=combined_rate([done]), unit="queues/s"
        )
        yield Measurement(
            what=f"{where}, memory",
            measured=max(cluster.memory_bytes()) / MIB,
            unit="MiB",
            target=CLUSTER_TARGETS.scale_mib,
            at_most=True,
            note=f"of the largest node; without queues {empty / MIB:.0f} MiB",
        )

    def _restart(self, cluster: Brokers) -> Measurement:
        (node,) = cluster.nodes
        os.kill(node.pid, signal.SIGTERM)
        time.sleep(STOP_S)
        node.kill()
        ready_s = node.start()
        cluster.wait_idle()
        return Measurement(
            what="one node, CPU to restart after an interrupted stop",
            measured=sum(cluster.cpu_s()),
            unit="s",
            target=CLUSTER_TARGETS.scale_restart_s,
            at_most=True,
            note=f"until idle; ready after {ready_s:.1f} s; then {max(cluster.memory_bytes()) / MIB:.0f} MiB",
        )

    def _scrape_under_load(self, cluster: Brokers, where: str) -> Measurement:
        """Scrape all nodes under load, and count the rounds whose queue metrics are missing or partial."""
        were_complete: list[bool] = []
        longest_s = 0.0
        oldest_s = 0.0
        with clients([Job("scatter", cluster.addresses, NAME, self._count)], self._profiles) as (client,):
            client.start()
            end_s = time.perf_counter() + self._scrape_s
            while not were_complete or time.perf_counter() < end_s:
                time.sleep(min(SCRAPE_EVERY_S, self._scrape_s))
                metrics: dict[str, float] = {}
                for node in cluster.nodes:
                    started_s = time.perf_counter()
                    metrics |= scrape_all(node.http) or {}
                    longest_s = max(longest_s, time.perf_counter() - started_s)
                were_complete.append(
                    "plait_queue_backlog_records" in metrics and not metrics["plait_unavailable_partitions"]
                )
                oldest_s = max(oldest_s, metrics.get("plait_cluster_metrics_age_seconds", 0))
            client.stop()
            rate = combined_rate([client.wait_result()])
        rounds = len(were_complete)
        return Measurement(
            what=f"{where}, scrapes without queue metrics under load",
            measured=were_complete.count(False),
            unit="scrapes",
            target=0,
            at_most=True,
            note=f"of {rounds}, at {rate:,.0f} publishes/s; the longest took {longest_s:.1f} s, "
            f"and the oldest figures were {oldest_s:.1f} s old",
        )

    def _fail_over(self, cluster: Brokers) -> Iterator[Measurement]:
        """Kill the node that leads the most Raft groups, and time how soon its queues accept publishes again.

        The client first publishes to a few queues that the node led, and then to all queues.
        """
        cluster.wait_healthy()
        leaders = cluster.scrape("plait_raft_leaders")
        victim = cluster.nodes[leaders.index(max(leaders))]
        survivors = [node for node in cluster.nodes if node is not victim]

        def count_lost() -> float:
            """Return how many leaderships the survivors have lost in total, or NaN if one does not report it."""
            pages = [scrape_all(node.http) or {} for node in survivors]
            return sum(page.get("plait_raft_leaderships_lost_total", float("nan")) for page in pages)

        servers = ",".join(node.address for node in survivors)
        work = Job("scale-failover", servers, NAME, self._count, kill_pid=victim.pid, kill_node=victim.node_id)
        with clients([work], self._profiles) as (client,):
            cluster.wait_quiesced()
            lost_before = count_lost()
            cluster.wait_idle()
            client.start()
            done = client.wait_result()
        victim.kill()  # reap the process, which the client has killed
        (first,) = client.samples  # taken when the publishes that were waiting had succeeded
        yield Measurement(
            what="one node killed, queues with a waiting publish serve",
            measured=first.at_s - done.started_s,
            unit="s",
            target=CLUSTER_TARGETS.scale_waiting_s,
            at_most=True,
            note=f"the slowest of {first.done} that it led",
        )
        yield Measurement(
            what="one node killed, all queues serve",
            measured=done.ended_s - done.started_s,
            unit="s",
            target=CLUSTER_TARGETS.scale_all_s,
            at_most=True,
            note=f"each has accepted a publish; it led {max(leaders):,.0f} Raft groups",
        )
        yield Measurement(
            what="one node killed, leaderships lost by the others",
            measured=count_lost() - lost_before,
            unit="groups",
            target=0,
            at_most=True,
        )
