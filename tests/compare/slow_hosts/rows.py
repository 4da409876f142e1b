"""The measurements. Each takes a healthy cluster and returns a cell of the table."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass

from tests.chaos.cloud.cpu import starved
from tests.compare.brokers import Cluster
from tests.compare.processes import CompareFailed, Processes
from tests.compare.slow_hosts import metadata_clients
from tests.compare.slow_hosts.destinations import Queues, Topics
from tests.compare.slow_hosts.loads import P99, PacedLoad, Rate, flood
from tests.compare.slow_hosts.operators import MoveUnfinished, Operator, PlaitOperator

VICTIM = 2
"""The slow node. The clients are in another zone."""
LIGHT = Rate(per_s=200, size_bytes=100)
HEAVY = Rate(per_s=500, size_bytes=20_000)
SMALL_BATCHES = Rate(per_s=500, size_bytes=16_000)
JAVA_BATCH_BYTES = 16_384
CAPPED_MB_PER_S = 8
"""Below the heavy load, even for a broker that writes each byte once."""
SLOW_ROUND_TRIP_MS = 400
WIDE_TOPICS = 10
WIDE_PARTITIONS = 1_000
FULL_LOAD_RETENTION_BYTES = 64 << 20

SETTLE_S = 5
WIDE_SETTLE_S = 30
WINDOW_S = 15
"""Of a p99: at least 3,000 messages, and at the heavy load 150 MB."""
SLOW_S = 60
WRITE_S = 40


@dataclass(frozen=True)
class Bench:
    cluster: Cluster
    destinations: Topics | Queues
    operator: Operator
    scale: float
    """A factor for all durations, and for the partitions of the metadata row."""
    steady_minutes: float

    def sleep(self, duration_s: float) -> None:
        time.sleep(duration_s * self.scale)

    def p99(self, load: PacedLoad) -> P99:
        return load.p99_for(WINDOW_S * self.scale)

    @contextmanager
    def created(self, name: str) -> Iterator[None]:
        self.destinations.create(name)
        yield
        self.destinations.delete(name)

    @contextmanager
    def under_load(self, name: str, rate: Rate, **client_options: int) -> Iterator[PacedLoad]:
        with closing(PacedLoad(self.destinations.connector(name, **client_options), rate)) as load:
            load.wait_until_flowing()
            self.sleep(SETTLE_S)
            yield load


def capped_disk(bench: Bench) -> str:
    fault = bench.cluster.hosts.disks[VICTIM].capped(CAPPED_MB_PER_S)
    return _beside_slow_host(bench, "disk", HEAVY, fault)


def slow_link(bench: Bench) -> str:
    fault = bench.cluster.hosts.slow_link(VICTIM, SLOW_ROUND_TRIP_MS)
    return _beside_slow_host(bench, "link", LIGHT, fault)


def starved_cpu(bench: Bench) -> str:
    fault = starved([bench.cluster.members[VICTIM].pid])
    return _beside_slow_host(bench, "cpu", LIGHT, fault)


def _beside_slow_host(bench: Bench, name: str, rate: Rate, fault: AbstractContextManager) -> str:
    def leaderships() -> int:
        return bench.operator.leaderships(VICTIM, bench.destinations.names(name))

    with bench.created(name), bench.under_load(name, rate) as load:
        led_before = leaderships()
        if not led_before:
            raise CompareFailed("the node to be slowed leads nothing, so the row would prove nothing")
        before = bench.p99(load)
        with fault:
            left_s = _time_until_zero(leaderships, SLOW_S * bench.scale, bench.operator.poll_s)
            after = bench.p99(load)
            led_after = leaderships()
    cell = f"{_ratio(after, before)}; leaderships {led_before}, then {led_after}"
    if left_s is not None:
        cell += f"; none after {left_s:.0f} s"
    return cell


def _time_until_zero(count: Callable[[], int], duration_s: float, poll_s: float) -> float | None:
    """Poll for the whole duration, and return the time from which the count stayed 0."""
    began_s = time.monotonic()
    zero_s = None
    while time.monotonic() < began_s + duration_s:
        if count():
            zero_s = None
        elif zero_s is None:
            zero_s = time.monotonic() - began_s
        time.sleep(poll_s)
    return zero_s


def heavy_load(bench: Bench) -> str:
    with bench.created("light"), bench.under_load("light", LIGHT) as load:
        light = bench.p99(load)
    with bench.created("heavy"), bench.under_load("heavy", HEAVY) as load:
        heavy = load.p99_for(2 * WINDOW_S * bench.scale)
    return _ratio(heavy, light)


def bytes_written(bench: Bench) -> str:
    processes = bench.cluster.processes
    with (
        bench.created("written"),
        bench.under_load("written", SMALL_BATCHES, batch_bytes=JAVA_BATCH_BYTES) as load,
    ):
        bench.sleep(SETTLE_S)  # a broker copies nothing before its first log file is full
        written_before = processes.written_bytes()
        confirmed_before = load.confirmed_bytes
        bench.sleep(WRITE_S)
        written = processes.written_bytes() - written_before
        confirmed = load.confirmed_bytes - confirmed_before
    return f"**{written / confirmed / bench.cluster.nodes:.2f}**"


def fourth_host(bench: Bench) -> str:
    with bench.created("join"), ExitStack() as stack:
        # Before the load, so that a peer does not store more while its fourth node starts.
        move = bench.operator.prepare_move(bench.destinations.names("join"))
        for disk in bench.cluster.hosts.disks:
            stack.enter_context(disk.capped(2 * HEAVY.mb_per_s))
        load = stack.enter_context(bench.under_load("join", HEAVY))
        quiet = bench.p99(load)
        stored_mb = load.confirmed_bytes / 1e6
        began_s = time.monotonic()
        try:
            moving = load.p99_during(move)
        except MoveUnfinished:
            return f"unfinished after {time.monotonic() - began_s:.0f} s; p99 before: {quiet}"
        elapsed_s = time.monotonic() - began_s
    return f"{_ratio(moving, quiet)}; {elapsed_s:.0f} s with {stored_mb:,.0f} MB stored"


def metadata_requests(bench: Bench) -> str:
    for number in range(WIDE_TOPICS):
        bench.destinations.create(f"wide-{number}", max(1, round(WIDE_PARTITIONS * bench.scale)))
    bench.sleep(WIDE_SETTLE_S)
    if not isinstance(bench.operator, PlaitOperator):
        return _beside_metadata_requests(bench)
    down_before = bench.operator.nodes_declared_down()
    cell = _beside_metadata_requests(bench)
    return f"{cell}; {bench.operator.nodes_declared_down() - down_before} nodes declared down"


def _beside_metadata_requests(bench: Bench) -> str:
    def ask() -> None:
        until_s = time.monotonic() + WINDOW_S * bench.scale
        clients.communicate("\n")
        if clients.returncode != 0:
            raise processes.failure("a metadata request failed")
        time.sleep(max(0, until_s - time.monotonic()))

    command = sys.executable, metadata_clients.__file__, bench.cluster.members[0].address("kafka")
    with Processes(bench.cluster.processes.folder / "metadata-clients") as processes:
        clients = processes.spawn(*command, stdin=subprocess.PIPE)
        with bench.created("metadata"), bench.under_load("metadata", LIGHT) as load:
            before = bench.p99(load)
            return _ratio(load.p99_during(ask), before)


def steady_leaders(bench: Bench) -> str:
    bench.destinations.create("steady", retention_bytes=FULL_LOAD_RETENTION_BYTES)
    time.sleep(2 * SETTLE_S)  # not scaled: a new cluster balances its first leaders
    minutes = bench.steady_minutes * bench.scale
    before = bench.operator.leader_changes()
    rate = flood(
        bench.destinations.connector("steady"), size_bytes=1_000, in_flight=20_000, duration_s=60 * minutes
    )
    changes = bench.operator.leader_changes() - before
    return f"**{changes}** in {minutes:g} minutes at {rate.mb_per_s:.0f} MB/s"


def _ratio(measured: P99, baseline: P99) -> str:
    return f"**{measured.ms / baseline.ms:.1f}** ({measured} / {baseline})"


@dataclass(frozen=True)
class Row:
    title: str
    measure: Callable[[Bench], str]
    brokers: tuple[str, ...] = ("plait", "kafka", "plait-amqp", "rabbitmq")


ROWS = {
    "load": Row("p99 at 10 MB/s, against a light load", heavy_load),
    "written": Row("Bytes written per byte, batches of 16 kB", bytes_written, ("plait", "kafka")),
    "link": Row("p99 a minute after one host's round trips rise to 400 ms, against before", slow_link),
    "cpu": Row("p99 a minute after one host's CPU is starved, against before", starved_cpu),
    "disk": Row("p99 a minute after one disk is capped below its load, against before", capped_disk),
    "join": Row("p99 while a fourth host gets its replicas, against before", fourth_host),
    "metadata": Row("p99 beside 20 metadata requests, against before", metadata_requests, ("plait", "kafka")),
    "steady": Row("Leader changes in a healthy cluster under full load", steady_leaders, ("plait",)),
}
"""In the order in which they run. Those that leave the most behind on a peer's cluster come last."""
