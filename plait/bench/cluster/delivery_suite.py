"""Cluster benchmarks of queue throughput, delayed messages, leader failover and redelivery."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from plait.bench.cluster.brokers import Brokers, brokers
from plait.bench.cluster.clients import clients, cost, together
from plait.bench.cluster.plan import CLUSTER_TARGETS, CLUSTER_WORKLOAD, Orders, Sizes, Span
from plait.bench.harness.results import Figure
from plait.cli.common.output import Progress

MB = 10**6
SETTLE_S = 2.0
"""Wait for background work to finish before measuring memory."""


class Delivery:
    """The `delivery` part of the cluster benchmark."""

    def __init__(self, folder: Path, sizes: Sizes, profiles: Path | None) -> None:
        self._folder = folder
        self._sizes = sizes
        self._profiles = profiles

    def measure(self) -> Iterator[Figure]:
        """Run each measurement on a fresh cluster."""
        nodes = CLUSTER_WORKLOAD.nodes
        for name, figures in (
            ("flow", self._flow),
            ("delayed", self._delayed),
            ("waiting", self._waiting),
            ("inherited", self._inherited),
        ):
            with brokers(self._folder / name, nodes, self._profiles) as three:
                yield from figures(three)

    def _flow(self, three: Brokers) -> Iterator[Figure]:
        """Measure end-to-end throughput, alternating plain, prioritized and delayed messages."""
        rounds, consumers = self._sizes.rounds, CLUSTER_WORKLOAD.consumers
        rates: dict[str, list[float]] = {"": [], "priority": [], "delay": []}
        costs: dict[str, str] = {}
        with Progress(f"queue throughput with {consumers} consumers", rounds * len(rates), "rounds") as bar:
            for number in range(rounds):
                for asks, found in rates.items():
                    name = f"flow-{asks or 'plain'}-{number}"
                    three.create_queue(name)
                    before_s = sum(three.cpu_s())
                    span = self._run(Orders("flow", three.addresses, name, self._sizes.messages, asks=asks))
                    costs[asks] = cost([span], sum(three.cpu_s()) - before_s)
                    found.append(together([span]))
                    bar.advance(1)
        plain = rates[""]
        yield Figure(
            what=f"through a queue, {consumers} consumers",
            measured=median(plain),
            unit="messages/s",
            target=CLUSTER_TARGETS.delivery_rate,
            note=f"{min(plain):,.0f} to {max(plain):,.0f} in {rounds} rounds; {costs['']}",
        )
        for asks, what in (("priority", "with priorities"), ("delay", "with delays")):
            ratios = [one / other for one, other in zip(rates[asks], plain, strict=True)]
            yield Figure(
                what=f"{what} / without",
                measured=median(ratios),
                unit="",
                target=CLUSTER_TARGETS.asking_ratio,
                note=f"{median(rates[asks]):,.0f} messages/s; {costs[asks]}",
            )

    def _delayed(self, three: Brokers) -> Iterator[Figure]:
        """Measure memory use and delivery lateness with many delayed messages."""
        count, targets = self._sizes.delayed, CLUSTER_TARGETS
        three.create_queue("delayed")
        time.sleep(SETTLE_S)
        empty = three.memory_bytes()
        self._run(Orders("fill", three.addresses, "delayed", count, asks="next hour"))
        three.calm()
        time.sleep(SETTLE_S)
        memory = three.memory_bytes()
        due = self._run(Orders("due", three.addresses, "delayed", CLUSTER_WORKLOAD.due_messages))
        yield Figure(
            what=f"{count:,} delayed messages, memory",
            measured=max(memory) / MB,
            unit="MB",
            target=targets.delayed_mb,
            at_most=True,
            note=f"of the largest node; without messages {max(empty) / MB:.0f} MB",
        )
        yield Figure(
            what="due ones are late by, median",
            measured=due.median_s * 1000,
            unit="ms",
            target=targets.due_ms,
            at_most=True,
            note=f"of {due.count}, while the others wait",
        )

    def _waiting(self, three: Brokers) -> Iterator[Figure]:
        """Compare the failover time of an empty queue with that of a queue with a large backlog."""
        count, each = self._sizes.waiting, max(1, self._sizes.kills // 2)
        times: dict[str, list[float]] = {"empty": [], "waiting": []}
        for name in times:
            three.create_queue(name)
        self._run(Orders("fill", three.addresses, "waiting", count))
        with Progress("killing leaders of queues", 2 * each, "nodes") as bar:
            for _ in range(each):
                for name, found in times.items():
                    found.append(self._revived(three, name))
                    bar.advance(1)
        empty, full = median(times["empty"]), median(times["waiting"])
        yield Figure(what=f"an empty queue works again after SIGKILL, median of {each}", measured=empty, unit="s")
        yield Figure(
            what=f"with {count:,} messages waiting / empty",
            measured=full / empty,
            unit="",
            target=CLUSTER_TARGETS.waiting_ratio,
            at_most=True,
            note=f"{full:.2f} s; longest {max(times['waiting']):.2f} s, empty {max(times['empty']):.2f} s",
        )

    def _revived(self, three: Brokers, name: str) -> float:
        """Kill and restart the queue's leader. Return the seconds for which the queue was unavailable."""
        three.calm()
        (leader,) = three.spread(name)
        victim = three.with_id(leader)
        others = ",".join(node.address for node in three.nodes if node is not victim)
        span = self._run(Orders("revive", others, name, kill_pid=victim.pid))
        victim.kill()  # reap the process, which the client has killed
        victim.start()
        return span.ended_s - span.begun_s

    def _inherited(self, three: Brokers) -> Iterator[Figure]:
        """Measure how quickly a dead consumer's leased messages reach another consumer."""
        count, times = self._sizes.held, []
        with Progress("killing consumers", self._sizes.rounds, "consumers") as bar:
            for number in range(self._sizes.rounds):
                name = f"held-{number}"
                three.create_queue(name)
                self._run(Orders("fill", three.addresses, name, count))
                with clients([Orders("hold", three.addresses, name, count)]) as (holder,):
                    heir = Orders("inherit", three.addresses, name, count, kill_pid=holder.pid)
                    span = self._run(heir)
                times.append(span.ended_s - span.begun_s)
                bar.advance(1)
        yield Figure(
            what=f"{count:,} messages of a dead consumer are with another, median of {len(times)}",
            measured=median(times),
            unit="s",
            target=CLUSTER_TARGETS.inherited_s,
            at_most=True,
            note=f"longest {max(times):.2f} s",
        )

    def _run(self, orders: Orders) -> Span:
        """Run one client process and return its result."""
        with clients([orders], self._profiles) as (client,):
            client.go()
            return client.span()
