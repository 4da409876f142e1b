"""Measure what comparing replicas costs a cluster of three nodes on loopback. Needs the git history, for 0.4.0."""

from __future__ import annotations

import argparse
import http.client
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import trio

import plait
import plait.blocking
from cluster.catalogue.cluster_settings import COMPARE_INTERVAL_S_DEFAULT
from plait.tools.bench.harness.process_usage import cpu_seconds
from tests.compat.processes import CURRENT, Broker, Version, admitting_old_brokers, extract_release, wait_until
from tests.compat.three_nodes import three_nodes

LAST_RELEASE_WITHOUT_COMPARISONS = "b4a92729"
TOPIC_PARTITIONS = 100
SETTLE_S = 20
PUBLISH_PAUSE_S = 0.002
PING_PAUSE_S = 0.002
BATCH_MESSAGES = 1_000
RETRY_DELAY_S = 86_400


def addresses(brokers: list[Broker]) -> str:
    return ",".join(broker.address for broker in brokers)


def cpu_s(brokers: list[Broker]) -> float:
    return sum(cpu_seconds(broker._process.pid) for broker in brokers)


@contextmanager
def cluster_with(version: Version, folder: Path, partitions: int) -> Iterator[list[Broker]]:
    """Yield a cluster at rest, with one message in each partition."""

    async def fill() -> None:
        async with plait.connect(addresses(brokers), deadline_s=120) as client:
            for number in range(partitions // TOPIC_PARTITIONS):
                topic = await client.topic(f"topic-{number}", partitions=TOPIC_PARTITIONS)
                async with topic.producer() as producer:
                    for partition in range(TOPIC_PARTITIONS):
                        await producer.send(b"x" * 100, partition=partition)

    folder.mkdir()
    with three_nodes(version, folder) as brokers:
        trio.run(fill)
        time.sleep(SETTLE_S)
        yield brokers


def compare(brokers: list[Broker]) -> None:
    with plait.blocking.connect(addresses(brokers)) as client:
        comparison = client.compare_replicas()
    assert (comparison["found"], comparison["last"]["unknown"]) == (0, 0), comparison


def timings_during(
    work: Callable[[], object], requests: list[Callable[[], object]], pause_s: float
) -> list[float]:
    """Repeat each request in a thread of its own while `work` runs, and return their durations in milliseconds."""
    has_ended = threading.Event()

    def repeat(request: Callable[[], object]) -> list[float]:
        durations_ms = []
        while not has_ended.wait(pause_s):
            began_s = time.perf_counter()
            request()
            durations_ms.append(1_000 * (time.perf_counter() - began_s))
        return durations_ms

    with ThreadPoolExecutor(len(requests)) as threads:
        running = [threads.submit(repeat, request) for request in requests]
        try:
            work()
        finally:
            has_ended.set()
        return [duration for each in running for duration in each.result()]


def p99(durations_ms: list[float]) -> float:
    return statistics.quantiles(durations_ms, n=100)[-1]


def measure_idle(old: list[Broker], new: list[Broker], idle_s: float) -> None:
    """Both clusters idle side by side. The comparison is measured alone, and spread over its interval."""
    before = cpu_s(old), cpu_s(new)
    time.sleep(idle_s)
    old_share = (cpu_s(old) - before[0]) / idle_s
    new_share = (cpu_s(new) - before[1]) / idle_s
    began_s, before_s = time.monotonic(), cpu_s(new)
    compare(new)
    took_s = time.monotonic() - began_s
    comparison_s = cpu_s(new) - before_s - new_share * took_s
    mean_share = new_share + comparison_s / COMPARE_INTERVAL_S_DEFAULT
    print(f"| One comparison | {took_s:.1f} s, and {comparison_s:.1f} s of CPU on the three nodes together |")
    print(
        f"| Idle CPU of the three nodes, averaged over an interval | {mean_share:.2%} of a core, against "
        f"{old_share:.2%} for 0.4.0: {mean_share / old_share:.2f} times ({new_share:.2%} between comparisons) |"
    )


def measure_publishes(brokers: list[Broker], rounds: int) -> None:
    before_ms: list[float] = []
    during_ms: list[float] = []
    with plait.blocking.connect(addresses(brokers)) as client:
        queue = client.queue("probe")
        publish = [lambda: queue.publish(b"x" * 100)]
        timings_during(lambda: time.sleep(2), publish, PUBLISH_PAUSE_S)
        for _ in range(rounds):
            before_ms += timings_during(lambda: time.sleep(10), publish, PUBLISH_PAUSE_S)
            during_ms += timings_during(lambda: compare(brokers), publish, PUBLISH_PAUSE_S)
    before, during = p99(before_ms), p99(during_ms)
    print(f"| p99 of a publish | {during:.1f} ms during, {before:.1f} ms before: {during / before:.2f} times |")


async def scatter_retries(brokers: list[Broker], retries: int) -> None:
    """Acknowledge every other message, and return the rest with a long delay."""
    async with plait.connect(addresses(brokers), deadline_s=120) as client:
        queue = await client.queue("retries")
        for _ in range(2 * retries // BATCH_MESSAGES):
            await queue.publish_many([b"x"] * BATCH_MESSAGES)
        async with queue.consume(prefetch=BATCH_MESSAGES) as consumer:
            for _ in range(2 * retries):
                message = await anext(consumer)
                if message.offset % 2:
                    message.nack_soon(delay_s=RETRY_DELAY_S)
                else:
                    message.ack_soon()
            await consumer.flush()
        assert (await queue.backlog()).records == retries


def measure_stall(folder: Path, retries: int) -> None:
    def pinger(connection: http.client.HTTPConnection) -> Callable[[], object]:
        def ping() -> None:
            connection.request("GET", "/healthz")
            with closing(connection.getresponse()) as response:
                response.read()

        return ping

    folder.mkdir()
    with three_nodes(CURRENT, folder) as brokers:
        trio.run(scatter_retries, brokers, retries)
        wait_until(lambda: all("plait_wal_files_waiting 0" in each.get("/metrics") for each in brokers), "flushes")
        time.sleep(SETTLE_S)
        pings = [pinger(http.client.HTTPConnection(broker.ready()["http"])) for broker in brokers]
        before = max(timings_during(lambda: time.sleep(5), pings, PING_PAUSE_S))
        began_s = time.monotonic()
        during = max(timings_during(lambda: [compare(brokers) for _ in range(3)], pings, PING_PAUSE_S))
        took_s = (time.monotonic() - began_s) / 3
    print(
        f"| Longest stall while hashing {retries:,} scattered retries | {during:.0f} ms, against {before:.0f} ms "
        f"before; a comparison takes {took_s:.1f} s |"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--partitions", type=int, default=10_000, help="0 skips their rows")
    parser.add_argument("--retries", type=int, default=1_000_000, help="0 skips their row")
    parser.add_argument("--idle-s", type=float, default=120)
    parser.add_argument("--rounds", type=int, default=3, help="comparisons during which publishes are timed")
    options = parser.parse_args()
    print("| Measure | Result |\n|-|-|")
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        if options.partitions:
            (folder / "release").mkdir()
            release = extract_release(folder / "release", LAST_RELEASE_WITHOUT_COMPARISONS)
            with cluster_with(CURRENT, folder / "new", options.partitions) as new:
                with cluster_with(release, folder / "old", options.partitions) as old:
                    measure_idle(old, new, options.idle_s)
                measure_publishes(new, options.rounds)
        if options.retries:
            measure_stall(folder / "retries", options.retries)


if __name__ == "__main__":
    with admitting_old_brokers():
        main()
