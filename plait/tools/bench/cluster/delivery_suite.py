"""Cluster benchmarks of queue throughput, delayed messages, leader failover and redelivery.

Each `Job` names a scenario, such as "fill", which a client process runs.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from plait.common.progress import Progress
from plait.tools.bench.cluster.brokers import Brokers, brokers
from plait.tools.bench.cluster.clients import clients, combined_rate, cpu_cost
from plait.tools.bench.cluster.plan import CLUSTER_TARGETS, CLUSTER_WORKLOAD, Job, JobResult, Sizes
from plait.tools.bench.harness.results import Measurement

MB = 10**6
SETTLE_S = 2.0
"""Wait for background work to finish before measuring memory."""


class DeliverySuite:
    def __init__(self, folder: Path, sizes: Sizes, profiles: Path | None) -> None:
        self._folder = folder
        self._sizes = sizes
        self._profiles = profiles

    def measure(self) -> Iterator[Measurement]:
        """Run each measurement on a fresh cluster."""
        nodes = CLUSTER_WORKLOAD.nodes
        for folder_name, measurements in (
            ("flow", self._flow),
            ("delayed", self._delayed),
            ("waiting", self._backlog_failover),
            ("inherited", self._redelivery),
        ):
            with brokers(self._folder / folder_name, nodes, self._profiles) as cluster:
                yield from measurements(cluster)

    def _flow(self, cluster: Brokers) -> Iterator[Measurement]:
        """Measure end-to-end throughput, alternating plain, prioritized and delayed messages."""
        rounds = self._sizes.rounds
        consumers = CLUSTER_WORKLOAD.consumers
        # Both are keyed by the delivery option that the messages have. "" stands for plain messages.
        rates: dict[str, list[float]] = {"": [], "priority": [], "delay": []}
        costs: dict[str, str] = {}
        with Progress(f"queue throughput with {consumers} consumers", rounds * len(rates), "rounds") as bar:
            for number in range(rounds):
                for option, option_rates in rates.items():
                    name = f"flow-{option or 'plain'}-{number}"
                    cluster.create_queue(name)
                    before_s = sum(cluster.cpu_s())
                    result = self._run(Job("flow", cluster.addresses, name, self._sizes.messages, option=option))
                    costs[option] = cpu_cost([result], sum(cluster.cpu_s()) - before_s)
                    option_rates.append(combined_rate([result]))
                    bar.advance(1)
        plain = rates[""]
        yield Measurement(
            what=f"through a queue, {consumers} consumers",
            measured=median(plain),
            unit="messages/s",
            target=CLUSTER_TARGETS.delivery_rate,
            note=f"{min(plain):,.0f} to {max(plain):,.0f} in {rounds} rounds; {costs['']}",
        )
        for option, what in (("priority", "with priorities"), ("delay", "with delays")):
            ratios = [rate / plain_rate for rate, plain_rate in zip(rates[option], plain, strict=True)]
            yield Measurement(
                what=f"{what} / without",
                measured=median(ratios),
                unit="",
                target=CLUSTER_TARGETS.options_ratio,
                note=f"{median(rates[option]):,.0f} messages/s; {costs[option]}",
            )

    def _delayed(self, cluster: Brokers) -> Iterator[Measurement]:
        """Measure memory use and delivery lateness with many delayed messages."""
        count = self._sizes.delayed
        targets = CLUSTER_TARGETS
        cluster.create_queue("delayed")
        time.sleep(SETTLE_S)
        empty = cluster.memory_bytes()
        self._run(Job("fill", cluster.addresses, "delayed", count, option="next hour"))  # with long delays
        cluster.wait_healthy()
        time.sleep(SETTLE_S)
        memory = cluster.memory_bytes()
        # "due" adds messages with delays of a second or two, and measures how late they arrive.
        due = self._run(Job("due", cluster.addresses, "delayed", CLUSTER_WORKLOAD.due_messages))
        yield Measurement(
            what=f"{count:,} delayed messages, memory",
            measured=max(memory) / MB,
            unit="MB",
            target=targets.delayed_mb,
            at_most=True,
            note=f"of the largest node; without messages {max(empty) / MB:.0f} MB",
        )
        yield Measurement(
            what="due ones are late by, median",
            measured=due.median_s * 1000,
            unit="ms",
            target=targets.due_ms,
            at_most=True,
            note=f"of {due.count}, while the others wait",
        )

    def _backlog_failover(self, cluster: Brokers) -> Iterator[Measurement]:
        """Compare the failover time of an empty queue with that of a queue with a large backlog."""
        count = self._sizes.waiting
        kills_per_queue = max(1, self._sizes.kills // 2)
        times: dict[str, list[float]] = {"empty": [], "waiting": []}
        for name in times:
            cluster.create_queue(name)
        self._run(Job("fill", cluster.addresses, "waiting", count))
        with Progress("killing leaders of queues", 2 * kills_per_queue, "nodes") as bar:
            for _ in range(kills_per_queue):
                for name, queue_times in times.items():
                    queue_times.append(self._time_failover(cluster, name))
                    bar.advance(1)
        empty = median(times["empty"])
        full = median(times["waiting"])
        yield Measurement(
            what=f"an empty queue works again after SIGKILL, median of {kills_per_queue}", measured=empty, unit="s"
        )
        yield Measurement(
            what=f"with {count:,} messages waiting / empty",
            measured=full / empty,
            unit="",
            target=CLUSTER_TARGETS.waiting_ratio,
            at_most=True,
            note=f"{full:.2f} s; longest {max(times['waiting']):.2f} s, empty {max(times['empty']):.2f} s",
        )

    def _time_failover(self, cluster: Brokers, name: str) -> float:
        """Kill and restart the queue's leader. Return the seconds for which the queue was unavailable."""
        cluster.wait_healthy()
        (leader,) = cluster.wait_leaders_spread(name)
        victim = cluster.node_by_id(leader)
        others = ",".join(node.address for node in cluster.nodes if node is not victim)
        result = self._run(Job("queue-failover", others, name, kill_pid=victim.pid))
        victim.kill()  # reap the process, which the client has killed
        victim.start()
        return result.ended_s - result.started_s

    def _redelivery(self, cluster: Brokers) -> Iterator[Measurement]:
        """Measure how quickly a dead consumer's leased messages reach another consumer."""
        count = self._sizes.held
        times = []
        with Progress("killing consumers", self._sizes.rounds, "consumers") as bar:
            for number in range(self._sizes.rounds):
                name = f"held-{number}"
                cluster.create_queue(name)
                self._run(Job("fill", cluster.addresses, name, count))
                # The holder leases all messages before it reports ready. The successor kills it, and takes over.
                with clients([Job("hold", cluster.addresses, name, count)]) as (holder,):
                    successor = Job("redeliver", cluster.addresses, name, count, kill_pid=holder.pid)
                    result = self._run(successor)
                times.append(result.ended_s - result.started_s)
                bar.advance(1)
        yield Measurement(
            what=f"{count:,} messages of a dead consumer are with another, median of {len(times)}",
            measured=median(times),
            unit="s",
            target=CLUSTER_TARGETS.redelivery_s,
            at_most=True,
            note=f"longest {max(times):.2f} s",
        )

    def _run(self, job: Job) -> JobResult:
        with clients([job], self._profiles) as (client,):
            client.start()
            return client.wait_result()
