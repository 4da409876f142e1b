"""Time a rolling restart of three nodes with many partitions, against 0.4.0. Needs the git history."""

from __future__ import annotations

import argparse
import re
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

import plait.blocking
from tests.compare.replicas import SETTLE_S, addresses, cluster_with, timings_during
from tests.compat.processes import CURRENT, Broker, Version, admitting_old_brokers, extract_release

RELEASE_0_4 = "b4a92729"
PUBLISH_PAUSE_S = 0.02
POLL_S = 0.25
READY_S_MAX = 600
_UNDER_REPLICATED = re.compile(r"^plait_raft_under_replicated_groups\S* (\d+)", re.MULTILINE)


class Restart(NamedTuple):
    total_s: float
    stopping_s: float
    starting_s: float
    longest_publish_s: float


def has_caught_up(broker: Broker, brokers: list[Broker]) -> bool:
    """Make the checks of docs/operations/upgrades.md."""
    with suppress(OSError):
        broker.get("/readyz")
        return all(set(_UNDER_REPLICATED.findall(each.get("/metrics"))) == {"0"} for each in brokers)
    return False


def restart_each(version: Version, brokers: list[Broker]) -> Restart:
    stops_s = []
    starts_s = []

    def restart() -> None:
        for broker in brokers:
            began_s = time.monotonic()
            broker.stop()
            stops_s.append(time.monotonic() - began_s)
            broker.start(version)
            broker.ready()
            starts_s.append(time.monotonic() - began_s - stops_s[-1])
            while not has_caught_up(broker, brokers):
                assert time.monotonic() < began_s + READY_S_MAX, "a node has not caught up"
                time.sleep(POLL_S)

    with plait.blocking.connect(addresses(brokers), deadline_s=READY_S_MAX) as client:
        queue = client.queue("probe")
        began_s = time.monotonic()
        publishes_ms = timings_during(restart, [lambda: queue.publish(b"x" * 100)], PUBLISH_PAUSE_S)
    return Restart(time.monotonic() - began_s, sum(stops_s), sum(starts_s), max(publishes_ms) / 1_000)


def measure(versions: dict[str, Version], folder: Path, partitions: int, rounds: int) -> dict[str, list[Restart]]:
    """The clusters take turns, because the machine's speed varies. The other one idles meanwhile."""
    restarts: dict[str, list[Restart]] = {label: [] for label in versions}
    with ExitStack() as stack:
        clusters = {
            label: stack.enter_context(cluster_with(version, folder / label, partitions))
            for label, version in versions.items()
        }
        for _ in range(rounds):
            for label, brokers in clusters.items():
                restarts[label].append(restart_each(versions[label], brokers))
                print(label, restarts[label][-1], file=sys.stderr)
                time.sleep(SETTLE_S)
    return restarts


def _figures(values_s: list[float]) -> str:
    return f"{statistics.median(values_s):.1f} ({min(values_s):.1f} to {max(values_s):.1f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--partitions", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    print("| Seconds | Whole restart | Of that, stopping | And starting | Longest publish |\n|-|-|-|-|-|")
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "release").mkdir()
        versions = {"0.4.0": extract_release(folder / "release", RELEASE_0_4), "This version": CURRENT}
        for label, restarts in measure(versions, folder, options.partitions, options.rounds).items():
            columns = [_figures(list(column)) for column in zip(*restarts, strict=True)]
            print(f"| {label} | {' | '.join(columns)} |", flush=True)


if __name__ == "__main__":
    with admitting_old_brokers():
        main()
