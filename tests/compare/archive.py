"""Measures what continuous backup costs, with three nodes and MinIO on loopback."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from statistics import median, quantiles

import plait
from tests.compare import brokers
from tests.compare.processes import Processes
from tests.integration.backup.minio import Minio

ROUNDS, INTERVAL_S, PUBLISHERS = 9, 5, 50


class Site:
    def __init__(self, folder, minio):
        self._folders = (folder / str(number) for number in count())
        self._minio = minio

    @contextmanager
    def cluster(self):
        with Processes(next(self._folders)) as processes:
            self.nodes = processes
            self.address = f"127.0.0.1:{brokers.plait(processes, 3, Path(sys.executable)).ports['native']}"
            yield

    @contextmanager
    def command(self, verb, prefix, *flags):
        """Yield a function that reads the command's next result."""
        with Processes(next(self._folders), self._minio.variables) as self.client:
            line = sys.executable, "-m", "plait", verb, f"{self._minio.url}/{prefix}", *flags
            child = self.child = self.client.spawn(
                *line, "--server", self.address, "--json", stdout=subprocess.PIPE
            )

            def read():
                if not (text := child.stdout.readline()):
                    raise self.client.failure(f"plait {verb} ended")
                return json.loads(text)

            yield read

    def follow(self, prefix, interval_s=INTERVAL_S):
        return self.command("backup", prefix, "--follow", "--interval", f"{interval_s}s")

    def peak_mib(self):
        return int(Path(f"/proc/{self.child.pid}/status").read_text().split("VmHWM:")[1].split()[0]) >> 10

    def stored_bytes(self, prefix):
        return sum(
            each.stat().st_size for each in self._minio.folder.glob(f"data/*/*/{prefix}/**/*") if each.is_file()
        )

    def run(self, work, *arguments):
        async def connected():
            async with plait.connect(self.address) as client:
                return await work(client, *arguments)

        return asyncio.run(connected())


async def publish(client, seconds, partitions=3):
    """Return the latency of each publish of 1 KB."""
    topic, latencies = await client.topic("load", partitions=partitions), []
    until_s = time.perf_counter() + seconds

    async def repeat():
        while (began_s := time.perf_counter()) < until_s:
            await topic.publish(os.urandom(1_000), partition=len(latencies) % partitions)
            latencies.append(time.perf_counter() - began_s)

    await asyncio.gather(*(repeat() for _ in range(PUBLISHERS)))
    return latencies


def spread(values, digits=2):
    return f"{median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def load(site, _):
    """Each round of the archiver holds two checkpoints, which upload what was published meanwhile."""
    rates, tails = [], []
    with site.cluster():
        messages = len(site.run(publish, 2))
        for _ in range(ROUNDS):
            alone = site.run(publish, 2 * INTERVAL_S + 1)
            with site.follow("load") as read:
                read()
                followed = site.run(publish, 2 * INTERVAL_S + 1)
            rates.append(len(followed) / len(alone))
            tails.append(quantiles(followed, n=100)[-1] / quantiles(alone, n=100)[-1])
            messages += len(alone) + len(followed)
        with site.command("backup", "load") as read:
            assert read()["messages"] == messages
    yield "Publish rate, following / not following", spread(rates)
    yield "p99, following / not following", spread(tails)
    yield "Bytes uploaded per byte of message bodies", f"{site.stored_bytes('load') / messages / 1_000:.2f}"


async def commit(client, seconds):
    topic, until_s = await client.topic("load", partitions=1_000), time.perf_counter() + seconds
    for number in count():
        async with client.transaction("bench") as transaction:
            for partition in range(2 * number, 2 * number + 2):
                await transaction.publish(topic, b"x", partition=partition % 1_000)
        if time.perf_counter() > until_s:
            return


def pause(site, _):
    with site.cluster():
        site.run(publish, 5, 1_000)
        with site.follow("pause", 1) as read:
            read()
            site.run(commit, 21)
            yield (
                "Pause per checkpoint with 1,000 partitions, ms",
                spread([read()["pause_ms"] for _ in range(20)], 0),
            )


async def declare(client):
    numbers = iter(range(10_000))

    async def repeat():
        for number in numbers:
            await client.queue(f"idle-{number}")

    await asyncio.gather(*(repeat() for _ in range(16)))


def idle(site, _):
    with site.cluster():
        site.run(declare)
        with site.follow("idle", 2) as read:
            while any(read()["uploaded_bytes"] for _ in range(3)):  # leaders may still move
                pass
            cpu_s, stored_bytes = site.nodes.cpu_s() + site.client.cpu_s(), site.stored_bytes("idle")
            for _ in range(ROUNDS):
                read()
            cpu_s = (site.nodes.cpu_s() + site.client.cpu_s() - cpu_s) / ROUNDS
            size_bytes = (site.stored_bytes("idle") - stored_bytes) // ROUNDS
    yield "Idle checkpoint with 10,000 queues", f"{size_bytes:,} bytes; {cpu_s:.2f} s of CPU in all four processes"


async def fill(client, size_gb):
    topic, values = await client.topic("large", partitions=4), [os.urandom(10_000) for _ in range(1_000)]
    for _ in range(round(size_gb * 100)):
        await topic.publish_many(values)


def size(site, options):
    for size_gb in (options.size_gb / 10, options.size_gb):
        with site.cluster():
            site.run(fill, size_gb)
            with site.follow(size_gb) as read:
                messages = read()["messages"]
                yield f"Peak memory of the archiver, {size_gb:g} GB", f"{site.peak_mib()} MiB"
        with site.cluster(), site.command("restore", size_gb, "--follow") as read:
            read()
            yield f"Peak memory of a restore, {size_gb:g} GB", f"{site.peak_mib()} MiB"
            began_s = time.perf_counter()
            with site.command("restore", size_gb, "--promote") as promoted:
                assert promoted()["counts"]["message"] == messages
            yield f"Promoting a standby, {size_gb:g} GB", f"{time.perf_counter() - began_s:.1f} s"


def main():
    parts = {each.__name__: each for each in (load, pause, idle, size)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--workloads", nargs="+", choices=parts, default=parts)
    parser.add_argument("--size-gb", type=float, default=5, help="needs eight times as much disk (default: 5)")
    options = parser.parse_args()
    print("| Measure | Result |\n|-|-:|")
    with tempfile.TemporaryDirectory() as folder, Minio(Path(folder, "minio")) as minio:
        site = Site(Path(folder), minio)
        for name in options.workloads:
            for row in parts[name](site, options):
                print("|", " | ".join(row), "|", flush=True)


if __name__ == "__main__":
    main()
