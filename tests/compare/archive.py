"""Measures what continuous backup costs, with three nodes on loopback, and MinIO or a directory."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from functools import cached_property
from itertools import count, product
from pathlib import Path
from statistics import median, quantiles

import plait
import plait.blocking
from tests.chaos.boxes import children
from tests.compare import brokers
from tests.compare.install import ROOT
from tests.compare.processes import TIMEOUT_S, Processes, process_cpu_s
from tests.integration.backup.minio import Minio

ROUNDS, INTERVAL_S, PUBLISHERS = 9, 5, 50
CAPACITY_ROUNDS = 3
CAPACITY_INTERVAL_S = 2
THIS_CHECKOUT = {"PYTHONPATH": str(ROOT)}


class Site:
    def __init__(self, folder, cleanup):
        self.folder = folder
        self._folders = (folder / str(number) for number in count())
        self._cleanup = cleanup

    @cached_property
    def _minio(self):
        return self._cleanup.enter_context(Minio(self.folder / "minio"))

    @contextmanager
    def cluster(self, **variables):
        with Processes(next(self._folders), THIS_CHECKOUT | variables) as processes:
            self.nodes = processes
            cluster = brokers.plait(processes, 3, Path(sys.executable))
            self.address = f"127.0.0.1:{cluster.ports['native']}"
            yield cluster

    @contextmanager
    def command(self, verb, prefix, *flags):
        """Yield a function that reads the command's next result."""
        with Processes(next(self._folders), THIS_CHECKOUT | self._minio.variables) as self.client:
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


def last_checkpoint(client):
    archives = client.cluster_status()["archives"]
    return archives[0]["checkpoint"] if archives else 0


def wait_for_checkpoint(client, after):
    deadline_s = time.monotonic() + TIMEOUT_S
    while last_checkpoint(client) <= after:
        assert time.monotonic() < deadline_s, "no checkpoint was written"
        time.sleep(0.03)


def archive_backlog(site, client, node_pid, size_gb):
    """Publish while the archiver is paused, and measure its next checkpoint.

    Return the MB/s, and the CPU seconds per GB of the archiver and of the nodes.
    """
    wait_for_checkpoint(client, last_checkpoint(client))
    time.sleep(CAPACITY_INTERVAL_S / 4)  # for its upkeep to end
    (archiver_pid,) = children(node_pid)
    os.kill(archiver_pid, signal.SIGSTOP)
    try:
        site.run(fill, size_gb)
        time.sleep(CAPACITY_INTERVAL_S)  # for the nodes to flush, and the checkpoint to be due
        os.sync()
        checkpoint = last_checkpoint(client)
        archiver_before_s = process_cpu_s(archiver_pid)
        all_before_s = site.nodes.cpu_s()
        began_s = time.perf_counter()
    finally:
        os.kill(archiver_pid, signal.SIGCONT)
    wait_for_checkpoint(client, checkpoint)
    elapsed_s = time.perf_counter() - began_s
    archiver_s = process_cpu_s(archiver_pid) - archiver_before_s
    nodes_s = site.nodes.cpu_s() - all_before_s - archiver_s
    return size_gb * 1_000 / elapsed_s, archiver_s / size_gb, nodes_s / size_gb


def capacity(site, options):
    """The most that the nodes' own archiver carries to a directory. It also reads tiered records back."""
    size_gb = options.size_gb / 10
    folder = site.folder / "archive"
    key_file = site.folder / "key"
    key_file.write_text(secrets.token_hex())
    for work, form in product(("Backup", "Tiering"), ("plain", "encrypted")):
        variables = {"PLAIT_ARCHIVE": folder.as_uri(), "PLAIT_ARCHIVE_INTERVAL": str(CAPACITY_INTERVAL_S)}
        if form == "encrypted":
            variables["PLAIT_ARCHIVE_KEY_FILE"] = str(key_file)
        settings = {"local_retention_ms": 1} if work == "Tiering" else {}
        with site.cluster(**variables) as cluster, plait.blocking.connect(site.address) as client:
            wait_for_checkpoint(client, 0)
            client.topic("large", partitions=4, **settings)
            rounds = [
                archive_backlog(site, client, cluster.members[0].pid, size_gb) for _ in range(CAPACITY_ROUNDS)
            ]
            if work == "Tiering":
                partitions = client.describe("large").details["partitions_detail"]
                assert not any(partition["local_bytes"] for partition in partitions)
        assert sum(path.stat().st_size for path in folder.rglob("*")) >= CAPACITY_ROUNDS * size_gb * 1e9
        shutil.rmtree(folder)
        shutil.rmtree(site.nodes.folder)

        rates, archiver_s, nodes_s = zip(*rounds, strict=True)
        yield f"{work}, {form}: MB/s", spread(rates, 0)
        yield f"{work}, {form}: CPU seconds per GB, archiver", spread(archiver_s, 1)
        yield f"{work}, {form}: CPU seconds per GB, nodes", spread(nodes_s, 1)


def main():
    parts = {each.__name__: each for each in (load, pause, idle, size, capacity)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--workloads", nargs="+", choices=parts, default=parts)
    parser.add_argument("--size-gb", type=float, default=5, help="needs eight times as much disk (default: 5)")
    options = parser.parse_args()
    print("| Measure | Result |\n|-|-:|")
    with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        site = Site(Path(folder), cleanup)
        for name in options.workloads:
            for row in parts[name](site, options):
                print("|", " | ".join(row), "|", flush=True)


if __name__ == "__main__":
    main()
