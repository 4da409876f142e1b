"""The benchmarks of `plait bench raft`. Each runs on fresh nodes.

Each node is a child process. `call("status", ...)` runs the named method in one node and returns its result. On a
`Cluster`, it runs it in all nodes and returns the results by node ID.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from statistics import median, quantiles

import trio

from plait.common.progress import Progress
from plait.tools.bench.harness.results import Measurement
from plait.tools.bench.raft.plan import RAFT_TARGETS, RAFT_WORKLOAD, Sizes
from plait.tools.bench.raft.processes import Cluster, NodeFailed, NodeProcess, cluster

GROUP = 1
"""Group ID for the benchmarks that use a single Raft group."""
ELECTION_TIMEOUT_S = 120.0
"""Timeout for all groups to elect a leader."""
QUIESCE_TIMEOUT_S = 30.0
"""How long to wait for idle Raft groups to stop sending heartbeats before measuring anyway."""
SETTLE_S = 2.0
"""Wait for background work to finish before measuring an idle node."""
BUSY_S = 0.3
"""How long to write before killing the leader, when measuring failover under load."""
FAILOVER_TIMEOUT_S = 30.0
POLL_S = 0.02
"""Interval between checks for elected leaders. Limits the precision of the measured startup time."""


class RaftSuite:
    def __init__(self, folder: Path, sizes: Sizes, profiles: Path | None = None) -> None:
        self._folder = folder
        self._sizes = sizes
        self._profiles = profiles
        self.parts: dict[str, Callable[[], Awaitable[list[Measurement]]]] = {
            "batched": self.batched,
            "single": self.single,
            "idle": self.idle,
            "start": self.start,
            "failover": self.failover,
        }

    async def batched(self) -> list[Measurement]:
        """Measure throughput with several batches in flight."""
        sizes = self._sizes
        # Both are keyed by the number of nodes.
        rates: dict[int, list[float]] = {1: [], 3: []}
        cpu: dict[int, list[float]] = {1: [], 3: []}
        with Progress("entries in batches", 2 * sizes.rounds, "rounds") as bar:
            async with self._pair("batched") as pair:
                for number in range(sizes.rounds + 1):
                    is_warm_up = number == 0
                    for size, (nodes, leader) in pair.items():
                        rate, cpu_us = await _batches(nodes, leader, sizes.batches)
                        if not is_warm_up:
                            rates[size].append(rate)
                            cpu[size].append(cpu_us)
                            bar.advance(1)
        ratios = [three / one for one, three in zip(rates[1], rates[3], strict=True)]
        return [
            _rate_measurement("batched, single node", rates[1], cpu[1]),
            _rate_measurement("batched, three nodes", rates[3], cpu[3]),
            Measurement(
                what="batched, three nodes / single node",
                measured=median(ratios),
                unit="",
                target=RAFT_TARGETS.batched_ratio,
                note=f"{min(ratios):.2f} to {max(ratios):.2f} in {sizes.rounds} rounds",
            ),
        ]

    async def single(self) -> list[Measurement]:
        """Measure the commit latency of single entries."""
        sizes = self._sizes
        # Keyed by the number of nodes.
        times: dict[int, list[float]] = {1: [], 3: []}
        ratios = []
        with Progress("one entry at a time", 2 * sizes.rounds, "rounds") as bar:
            async with self._pair("single") as pair:
                for number in range(sizes.rounds + 1):
                    is_warm_up = number == 0
                    this_round: dict[int, list[float]] = {}
                    for size, (_, leader) in pair.items():
                        this_round[size] = await leader.call("single", group=GROUP, count=sizes.singles)
                        bar.advance(0 if is_warm_up else 1)
                    if not is_warm_up:
                        ratios.append(median(this_round[3]) / median(this_round[1]))
                        for size, latencies in this_round.items():
                            times[size] += latencies
        return [
            *_latency_measurements("one entry, single node", times[1]),
            *_latency_measurements("one entry, three nodes", times[3]),
            Measurement(
                what="one entry, three nodes / single node",
                measured=median(ratios),
                unit="",
                target=RAFT_TARGETS.single_ratio,
                at_most=True,
                note=f"medians; {min(ratios):.2f} to {max(ratios):.2f} in {sizes.rounds} rounds",
            ),
        ]

    async def idle(self) -> list[Measurement]:
        """Measure the CPU and memory use of idle groups."""
        count = self._sizes.groups
        seconds = self._sizes.idle_s
        with Progress(f"{count:,} idle groups", None, "") as _:
            async with cluster(self._folder / "idle", size=3, profiles=self._profiles) as three:
                await trio.sleep(SETTLE_S)
                before = {node.node: node.memory_bytes for node in three.nodes.values()}
                cpu_without_groups = await _cpu_percent(three, seconds / 2)
                await three.call("open", ELECTION_TIMEOUT_S, first=1, count=count, nodes=[1, 2, 3])
                await _wait_leaders(three, count)
                quiesced = await _wait_quiesced(three, count)
                await trio.sleep(SETTLE_S)
                cpu_with_groups = await _cpu_percent(three, seconds)
                grown = [node.memory_bytes - before[node.node] for node in three.nodes.values()]
        return [
            Measurement(
                what=f"{count:,} idle groups, processor",
                measured=max(cpu_with_groups),
                unit="% of a core",
                target=RAFT_TARGETS.idle_percent,
                at_most=True,
                note=f"of the busiest node; without groups {max(cpu_without_groups):.2f} %; "
                f"{quiesced:,} groups slept on all",
            ),
            Measurement(
                what=f"{count:,} idle groups, memory",
                measured=max(grown) / count / 1_000,
                unit="kB a group",
                target=RAFT_TARGETS.group_kb,
                at_most=True,
                note=f"on the largest node; without groups {max(before.values()) / 1e6:.0f} MB",
            ),
        ]

    async def start(self) -> list[Measurement]:
        """Measure the time until all groups have leaders, when new and after a restart."""
        count = self._sizes.start_groups
        measurements = []
        with Progress(f"start of {count:,} groups", 2, "starts") as bar:
            async with cluster(self._folder / "start", size=3, profiles=self._profiles) as three:
                for mode in ("new", "after a restart"):
                    started = time.perf_counter()
                    if mode == "after a restart":  # the first round ended by stopping the nodes
                        await three.start()
                    launch_s = time.perf_counter() - started
                    open_s_by_node = await three.call(
                        "open", ELECTION_TIMEOUT_S, first=1, count=count, nodes=[1, 2, 3]
                    )
                    await _wait_leaders(three, count)
                    seconds = time.perf_counter() - started
                    note = f"processes {launch_s:.1f} s, opening {max(open_s_by_node.values()):.1f} s"
                    measurements.append(
                        Measurement(
                            what=f"{count:,} groups led, {mode}",
                            measured=seconds,
                            unit="s",
                            target=RAFT_TARGETS.start_s,
                            at_most=True,
                            note=note,
                        )
                    )
                    await three.stop()
                    bar.advance(1)
        return measurements

    async def failover(self) -> list[Measurement]:
        """Measure the time from a leader's failure until a proposal succeeds on its successor."""
        kills = self._sizes.kills
        pauses = max(kills // 4, 1)
        times: dict[str, list[float]] = {"busy": [], "asleep": [], "paused": []}
        with Progress("killing leaders", kills + pauses, "leaders") as bar:
            async with cluster(self._folder / "failover", size=3, profiles=self._profiles) as three:
                await three.call("open", ELECTION_TIMEOUT_S, first=GROUP, count=1, nodes=[1, 2, 3])
                for number in range(kills + pauses):
                    if number >= kills:
                        mode = "paused"
                    elif number % 2 == 0:
                        mode = "busy"
                    else:
                        mode = "asleep"
                    times[mode].append(await _time_failover(three, mode))
                    bar.advance(1)
        killed = times["busy"] + times["asleep"]
        medians = [
            f"{mode} {median(seconds):.2f} s" for mode, seconds in times.items() if seconds and mode != "paused"
        ]
        return [
            Measurement(
                what=f"leader replaced after SIGKILL, median of {kills}",
                measured=median(killed),
                unit="s",
                target=RAFT_TARGETS.failover_s,
                at_most=True,
                note="until a proposal succeeds; medians: " + ", ".join(medians),
            ),
            Measurement(what="leader replaced after SIGKILL, longest", measured=max(killed), unit="s"),
            Measurement(
                what=f"leader replaced that stands still, median of {pauses}",
                measured=median(times["paused"]),
                unit="s",
                note=f"its connections stay open; longest {max(times['paused']):.2f} s",
            ),
        ]

    @asynccontextmanager
    async def _pair(self, name: str) -> AsyncIterator[dict[int, tuple[Cluster, NodeProcess]]]:
        """Run a one-node and a three-node cluster. Yield each with its leader, keyed by size."""
        profiles = self._profiles
        async with (
            cluster(self._folder / f"{name}-1", size=1, profiles=profiles) as one,
            cluster(self._folder / f"{name}-3", size=3, profiles=profiles) as three,
        ):
            leaders = {}
            for size, nodes in ((1, one), (3, three)):
                await nodes.call("open", first=GROUP, count=1, nodes=list(nodes.nodes))
                leaders[size] = nodes, await _leader(nodes)
            yield leaders
            await _check_replicas_agree(three)


async def _batches(nodes: Cluster, leader: NodeProcess, batches: int) -> tuple[float, float]:
    """Return entries per second, and CPU microseconds per entry summed over all nodes."""
    before = await nodes.call("cpu")
    in_flight = RAFT_WORKLOAD.batches_in_flight
    done = await leader.call("batched", group=GROUP, batches=batches, in_flight=in_flight)
    statuses = await nodes.call("status", group=GROUP)
    await nodes.call("caught_up", group=GROUP, applied=max(status["applied"] for status in statuses.values()))
    cpu_s = sum((await nodes.call("cpu")).values()) - sum(before.values())
    return done["entries"] / done["seconds"], cpu_s / done["entries"] * 1e6


async def _time_failover(three: Cluster, mode: str) -> float:
    """Kill or pause the leader, then restore it. Return the failover time in seconds.

    The mode "busy" kills it during writes, and "paused" freezes it during writes. "asleep" kills it once the idle
    group has stopped its heartbeats.
    """
    leader = await _leader(three)
    others = [node for node in three.nodes.values() if node is not leader]
    async with trio.open_nursery() as nursery:
        if mode == "asleep":
            await _wait_quiesced(three, count=1)
        else:
            nursery.start_soon(_trickle, leader)
            await trio.sleep(BUSY_S)
        commit_times_ns: list[int] = []
        replaced = trio.Event()
        for node in others:
            nursery.start_soon(_wait_commit, node, commit_times_ns, replaced)
        for node in others:
            await node.call("role_counts")  # a round trip, so that `wait_commit` has started
        started = time.monotonic_ns()
        if mode == "paused":
            leader.pause()
        else:
            await leader.kill()
        await replaced.wait()
        nursery.cancel_scope.cancel()
    for node in others:
        await node.call("cancel_wait")
    await _restore_node(three, leader, mode)
    return (commit_times_ns[0] - started) / 1e9


async def _restore_node(three: Cluster, former: NodeProcess, mode: str) -> None:
    """Resume or restart the former leader and wait until it has caught up."""
    if mode == "paused":
        former.resume()
    else:
        await three.restart(former)
        await former.call("open", first=GROUP, count=1, nodes=[1, 2, 3])
    statuses = [await node.call("status", group=GROUP) for node in three.nodes.values() if node is not former]
    await former.call("caught_up", group=GROUP, applied=max(status["applied"] for status in statuses))


async def _trickle(leader: NodeProcess) -> None:
    with suppress(NodeFailed):  # the leader is killed on purpose
        await leader.call("trickle", ELECTION_TIMEOUT_S, group=GROUP)


async def _wait_commit(node: NodeProcess, commit_times_ns: list[int], replaced: trio.Event) -> None:
    commit_times_ns.append(await node.call("wait_commit", FAILOVER_TIMEOUT_S, group=GROUP))
    replaced.set()


async def _leader(nodes: Cluster) -> NodeProcess:
    """Wait until the group has a ready leader and return that node."""
    with trio.move_on_after(ELECTION_TIMEOUT_S):
        while True:
            for node in nodes.nodes.values():
                if (await node.call("status", group=GROUP))["ready"]:
                    return node
            await trio.sleep(POLL_S)
    raise NodeFailed(f"no leader within {ELECTION_TIMEOUT_S:g} s")


async def _wait_leaders(nodes: Cluster, count: int) -> None:
    leading = 0
    with trio.move_on_after(ELECTION_TIMEOUT_S):
        while True:
            by_node = await nodes.call("role_counts", ELECTION_TIMEOUT_S)
            leading = sum(counts["leading"] for counts in by_node.values())
            if leading >= count:
                return
            await trio.sleep(POLL_S)
    raise NodeFailed(f"{leading:,} of {count:,} groups have a leader after {ELECTION_TIMEOUT_S:g} s")


async def _wait_quiesced(nodes: Cluster, count: int) -> int:
    """Wait until `count` groups stop heartbeats on every node, or time out. Return the lowest such count."""
    until = time.perf_counter() + QUIESCE_TIMEOUT_S
    while True:
        quiesced: int = min((await nodes.call("quiesced_count")).values())
        if quiesced >= count or time.perf_counter() > until:
            return quiesced
        await trio.sleep(POLL_S)


async def _cpu_percent(nodes: Cluster, seconds: float) -> list[float]:
    """Measure each node's CPU use over `seconds`, as a percentage of one core."""
    before = await nodes.call("cpu")
    started = time.perf_counter()
    await trio.sleep(seconds)
    after = await nodes.call("cpu")
    passed = time.perf_counter() - started
    return [100 * (after[node] - before[node]) / passed for node in nodes.nodes]


async def _check_replicas_agree(nodes: Cluster) -> None:
    """Raise NodeFailed unless all replicas have applied the same number of entries and bytes."""
    statuses = await nodes.call("status", group=GROUP)
    applied = max(status["applied"] for status in statuses.values())
    await nodes.call("caught_up", group=GROUP, applied=applied)
    tallies = {(status["count"], status["bytes"]) for status in (await nodes.call("status", group=GROUP)).values()}
    if len(tallies) != 1:
        raise NodeFailed(f"replicas differ: {sorted(tallies)}")


def _rate_measurement(what: str, rates: list[float], cpu: list[float]) -> Measurement:
    return Measurement(
        what=what,
        measured=median(rates),
        unit="entries/s",
        note=f"{median(cpu):.2f} us of processor time an entry, all nodes together",
    )


def _latency_measurements(what: str, times: list[float]) -> list[Measurement]:
    p99 = quantiles(times, n=100)[-1] if len(times) > 1 else times[0]
    return [
        Measurement(what=f"{what}, median", measured=median(times) * 1_000, unit="ms"),
        Measurement(what=f"{what}, p99", measured=p99 * 1_000, unit="ms"),
    ]
