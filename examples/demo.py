"""Failover demo: stream a week of earthquakes through a three-node cluster. Run it with scripts/demo.

                       ┌─> topic "quakes" ──> subscription "strongest" (finds the largest)
    earthquakes.ndjson ┤                 └──> subscription "regions"   (counts by network)
                       └─> queue "alarms" ──> three workers

Halfway through, the leader of the busiest partition is killed with SIGKILL, and it is restarted after failover.
The demo then checks that every acknowledged event was stored exactly once. It uses only the public client API.
"""

from __future__ import annotations

import argparse
import json
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import anyio

import plait

EVENTS_FILE = Path(__file__).parent / "data" / "earthquakes.ndjson"
CHUNK_EVENTS = 100
"""Events per `publish_many` call."""
NODES = 3
PARTITIONS = 3
"""The topic's partition count. Events are keyed by id."""
WORKERS = 3
TIMEOUT_S = 120
"""Overall timeout. A normal run takes a few seconds."""


class Broker:
    """One node: `plait serve` as a child process that can be killed and started again."""

    def __init__(self, folder: Path, number: int, native: str, peer: str, initial: str) -> None:
        self.native = native
        self._folder = folder / f"node-{number}"
        self._folder.mkdir()
        self._ready = self._folder / "ready.json"
        addresses = ["--native", native, "--peer", peer, "--initial", initial, "--http", "off"]
        paths = ["--ready-file", str(self._ready), "--data", str(self._folder / "data")]
        self._command = [sys.executable, "-m", "plait", "serve", *addresses, *paths]
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the process without waiting for it to be ready."""
        self._ready.unlink(missing_ok=True)
        with (self._folder / "log").open("ab") as log:
            self._process = subprocess.Popen(self._command, stderr=log)

    async def ready(self) -> None:
        """Wait until the node accepts clients."""
        while not self._ready.exists():
            if self._process is None or self._process.poll() is not None:
                sys.exit((self._folder / "log").read_text())
            await anyio.sleep(0.005)

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    async def stop(self) -> int:
        """Send SIGTERM and return the exit code."""
        assert self._process is not None, "not started"
        self._process.terminate()
        while self._process.poll() is None:  # noqa: ASYNC110 - Popen has no async wait
            await anyio.sleep(0.005)
        return self._process.returncode


class Cluster:
    """Three local nodes."""

    def __init__(self, folder: Path) -> None:
        ports = free_ports(2 * NODES)
        native, peers = [[f"127.0.0.1:{port}" for port in half] for half in (ports[:NODES], ports[NODES:])]
        self.nodes = {
            number: Broker(folder, number, native[number - 1], peers[number - 1], ",".join(peers))
            for number in range(1, NODES + 1)
        }
        self.addresses = ",".join(native)

    async def start(self) -> None:
        """Start all nodes and wait until they are ready."""
        for node in self.nodes.values():
            node.start()
        for node in self.nodes.values():
            await node.ready()

    async def stop(self) -> bool:
        """Stop the nodes in turn, and return whether all exited cleanly."""
        return [await node.stop() for node in self.nodes.values()] == [0] * NODES

    def kill(self) -> None:
        """Kill any nodes that are still running."""
        for node in self.nodes.values():
            node.kill()


def free_ports(count: int) -> list[int]:
    """Return `count` unused loopback ports."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [int(each.getsockname()[1]) for each in sockets]


@dataclass
class Ledger:
    """Publish and delivery counts for the final report."""

    published: Counter[str] = field(default_factory=Counter)
    """Acknowledged events, by target."""
    seen: dict[str, Counter[str]] = field(default_factory=dict)
    """Delivery counts by subscription and event id. The key "alarms" is the queue."""
    offsets: dict[int, str] = field(default_factory=dict)
    """Event ids by queue offset."""
    work: Counter[str] = field(default_factory=Counter)
    """Messages by worker."""
    redelivered: int = 0
    downtime_s: float = 0.0
    """Time from the kill until publishing resumed."""
    strongest: tuple[float, str] = (0.0, "")
    regions: Counter[str] = field(default_factory=Counter)
    changed: anyio.Event = field(default_factory=anyio.Event)

    def record(self, consumer: str, event_id: str) -> None:
        """Count one delivery of an event."""
        self.seen.setdefault(consumer, Counter())[event_id] += 1
        self.notify()

    def notify(self) -> None:
        """Wake the tasks waiting in `until`."""
        self.changed.set()
        self.changed = anyio.Event()

    async def until(self, reached: Callable[[], bool]) -> None:
        """Wait until `reached()` is true."""
        while not reached():
            await self.changed.wait()


class Stopwatch:
    """Measures the duration of each phase."""

    def __init__(self) -> None:
        self.laps: list[tuple[str, float]] = []
        self._last = time.perf_counter()

    def lap(self, label: str) -> None:
        """Record the time since the previous call under a label."""
        now = time.perf_counter()
        self.laps.append((label, now - self._last))
        self._last = now


def events(rounds: int) -> Iterator[plait.Message]:
    """Yield the week's events `rounds` times, each with a unique key."""
    lines = EVENTS_FILE.read_bytes().splitlines()
    names = [json.loads(line)["id"] for line in lines]
    for number in range(rounds):
        for name, line in zip(names, lines, strict=True):
            yield plait.Message(line, key=f"{name}/{number}".encode())


async def feed(to: plait.Topic | plait.Queue, feed_events: list[plait.Message], ledger: Ledger) -> None:
    """Publish all events, counting each chunk once it is acknowledged."""
    for at in range(0, len(feed_events), CHUNK_EVENTS):
        chunk = feed_events[at : at + CHUNK_EVENTS]
        ledger.published[to.name] += await to.publish_many(chunk)
        ledger.notify()


async def find_strongest(topic: plait.Topic, ledger: Ledger) -> None:
    """Track the earthquake with the highest magnitude."""
    async for message in topic.subscribe("strongest"):
        found = json.loads(message.value)["properties"]
        ledger.strongest = max(ledger.strongest, (found["mag"] or 0.0, found["place"]))
        ledger.record("strongest", (message.key or b"").decode())


async def count_regions(topic: plait.Topic, ledger: Ledger) -> None:
    """Count earthquakes by seismic network."""
    async for message in topic.subscribe("regions"):
        ledger.regions[json.loads(message.value)["properties"]["net"]] += 1
        ledger.record("regions", (message.key or b"").decode())


async def work(address: str, name: str, ledger: Ledger) -> None:
    """Run one queue worker on its own connection."""
    async with plait.connect(address, name=name) as client:
        queue = await client.queue("alarms")
        async with queue.consume() as consumer:
            async for message in consumer:
                json.loads(message.value)
                event_id = (message.key or b"").decode()
                ledger.work[name] += 1
                ledger.redelivered += message.deliveries > 1
                ledger.offsets[message.offset] = event_id
                ledger.record("alarms", event_id)
                message.ack_soon()


async def settled(queue: plait.Queue) -> None:
    """Wait until every message of the queue is acknowledged."""
    while (await queue.backlog()).records:  # noqa: ASYNC110 - the backlog can only be polled
        await anyio.sleep(0.02)


async def count_duplicates(topic: plait.Topic) -> int:
    """Count the duplicate events in the topic."""
    found: Counter[str] = Counter()
    async for message in topic.read(to_end=True):
        found[(message.key or b"").decode()] += 1
    return sum(count - 1 for count in found.values())


@asynccontextmanager
async def in_background(*tasks: Callable[[], Coroutine[Any, Any, None]]) -> AsyncIterator[None]:
    """Run tasks in the background until the block ends."""
    async with anyio.create_task_group() as group:
        for task in tasks:
            group.start_soon(task)
        yield
        group.cancel_scope.cancel()


async def busiest_leader(topic: plait.Topic) -> int:
    """Return the id of the node that leads the largest partition."""
    details = (await topic.describe()).details["partitions_detail"]
    return int(max(details, key=lambda each: each["end"] - each["start"])["leader"])


async def run(folder: Path, rounds: int) -> bool:
    """Run the demo, and return whether no event was lost or duplicated."""
    watch, ledger, cluster = Stopwatch(), Ledger(), Cluster(folder)
    stream = list(events(rounds))
    watch.lap("read the file")
    try:
        await cluster.start()
        watch.lap("start three nodes")
        with anyio.fail_after(TIMEOUT_S):
            async with plait.connect(cluster.addresses, name="demo") as client:
                topic, queue = await client.topic("quakes", partitions=PARTITIONS), await client.queue("alarms")
                async with in_background(
                    partial(find_strongest, topic, ledger),
                    partial(count_regions, topic, ledger),
                    *(partial(work, cluster.addresses, f"worker {n + 1}", ledger) for n in range(WORKERS)),
                ):
                    await publish_through_a_kill(cluster, topic, queue, stream, ledger, watch)
                    names = ("strongest", "regions", "alarms")
                    await ledger.until(lambda: all(len(ledger.seen.get(n, ())) >= len(stream) for n in names))
                    await settled(queue)
                    watch.lap("deliver and acknowledge the rest")
                duplicates = (
                    await count_duplicates(topic) + len(ledger.offsets) - len(set(ledger.offsets.values()))
                )
                watch.lap("read the topic again to check")
        clean_exit = await cluster.stop()
        watch.lap("stop the nodes")
    finally:
        cluster.kill()
    return report(len(stream), ledger, duplicates, watch) and clean_exit


async def publish_through_a_kill(
    cluster: Cluster,
    topic: plait.Topic,
    queue: plait.Queue,
    stream: list[plait.Message],
    ledger: Ledger,
    watch: Stopwatch,
) -> None:
    """Publish to the topic and queue, killing a node halfway through and restarting it after failover."""
    async with anyio.create_task_group() as group:
        group.start_soon(feed, topic, stream, ledger)
        group.start_soon(feed, queue, stream, ledger)
        await ledger.until(lambda: ledger.published.total() >= len(stream))
        watch.lap("publish the first half")
        number = await busiest_leader(topic)
        cluster.nodes[number].kill()
        killed, before = time.perf_counter(), Counter(ledger.published)
        print(
            f"node {number}, which leads the busiest partition, is killed (SIGKILL) "
            f"with {before.total():,} of {2 * len(stream):,} publishes acknowledged"
        )
        # The chunk in flight at the kill may already be acknowledged, so wait for the one after it.
        after = {name: min(before[name] + CHUNK_EVENTS, len(stream) - 1) for name in (topic.name, queue.name)}
        await ledger.until(lambda: all(ledger.published[name] > count for name, count in after.items()))
        ledger.downtime_s = time.perf_counter() - killed
        watch.lap("the others take over")
        cluster.nodes[number].start()
        await cluster.nodes[number].ready()
        watch.lap("the node is back")
    watch.lap("publish the second half")


def report(total: int, ledger: Ledger, duplicates: int, watch: Stopwatch) -> bool:
    """Print the report, and return whether no event was lost or duplicated."""
    lost = sum(ledger.published[name] - total for name in ("quakes", "alarms"))
    print()
    line("published to topic", ledger.published["quakes"])
    line("published to queue", ledger.published["alarms"])
    for name in ("strongest", "regions"):
        lost += total - len(ledger.seen[name])
        again = ledger.seen[name].total() - len(ledger.seen[name])
        line(
            f"delivered to subscription {name}",
            len(ledger.seen[name]),
            f"and {again:,} of them again" * bool(again),
        )
    done = ledger.seen["alarms"]
    lost += total - len(done)
    shares = ", ".join(f"{name}: {count:,}" for name, count in sorted(ledger.work.items()))
    line("processed from the queue", len(done), shares)
    line("redelivered by the queue", ledger.redelivered)
    line("lost", lost)
    line("doubled", duplicates)
    print(f"{'seconds without service':<42}{ledger.downtime_s:>8.2f}")
    print(f"\nstrongest: magnitude {ledger.strongest[0]}, {ledger.strongest[1]}")
    print("busiest networks:", ", ".join(f"{name} {count:,}" for name, count in ledger.regions.most_common(3)))
    print("\nwhere the time went")
    for label, seconds in watch.laps:
        print(f"  {label:<34}{seconds:>8.2f} s")
    print(f"  {'total':<34}{sum(seconds for _, seconds in watch.laps):>8.2f} s")
    return lost == 0 and duplicates == 0


def line(label: str, count: int, more: str = "") -> None:
    """Print one line of the report."""
    print(f"{label:<42}{count:>8,}   {more}".rstrip())


def main() -> int:
    """Run the demo, and return 0 if no event was lost or duplicated."""
    parser = argparse.ArgumentParser(
        description="Stream earthquakes through a three-node cluster while one node is killed and restarted."
    )
    parser.add_argument("--rounds", type=int, default=12, help="number of times to stream the data (default 12)")
    rounds = parser.parse_args().rounds
    with tempfile.TemporaryDirectory(prefix="plait-demo-") as folder:
        print(f"streaming {EVENTS_FILE.name}, {rounds} times over, to a topic and a queue on three nodes")
        good = anyio.run(run, Path(folder), rounds, backend="trio")
    print("\nnothing was lost, nothing was doubled" if good else "\nFAILED: see above")
    return 0 if good else 1


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        sys.exit(main())
    sys.exit(130)
