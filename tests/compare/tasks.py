"""Measures what keeping jobs' results costs. Run `python -m tests.compare.tasks [--jobs N] [ROW...]`."""

from __future__ import annotations

import argparse
import os
import random
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path
from statistics import median

import anyio

import plait
import plait.blocking
from plait.broker_process import BrokerProcess
from plait.common.child_process import kill_and_reap
from plait.worker import job_records

ROUNDS, WORKER_JOBS, SLOTS, LOOKUPS, CHUNK = 5, 10_000, 10, 500, 10_000
SMALL_BACKLOG = 10_000

app = plait.Worker()


@app.task(queue="tasks", concurrency=SLOTS)
def with_result(value: int) -> int:
    return value


@app.queue("plain", concurrency=SLOTS)
def without_result(arguments: dict[str, int]) -> None:
    pass


def stored_task(queue):
    """Return a task that no worker runs."""
    return plait.Worker().task(queue=queue, name="work", keep_jobs_bytes=1 << 40)(with_result._function)


@contextmanager
def running_broker():
    with tempfile.TemporaryDirectory() as folder, BrokerProcess(Path(folder)) as broker:
        os.environ["PLAIT_SERVER"] = broker.address
        with plait.blocking.connect() as client:
            yield broker, client


def rate_row(_):
    """One worker drains a paused queue, with and without results in turn."""
    with running_broker() as (_, client):
        worker = subprocess.Popen(
            [sys.executable, "-m", "plait", "worker", "--log-level=error", f"{__spec__.name}:app"]
        )
        try:
            with_result.enqueue(0).result(60)
            rates = {"plain": [], "tasks": []}
            for name in [*rates] * ROUNDS:
                queue = client.queue(name)
                queue.pause()
                if name == "tasks":
                    with_result.enqueue_many(map(with_result.prepare, range(WORKER_JOBS)))
                else:
                    queue.publish_many([{"value": value} for value in range(WORKER_JOBS)])
                began_s = time.perf_counter()
                queue.resume()
                while queue.backlog().records:
                    time.sleep(0.02)
                rates[name].append(WORKER_JOBS / (time.perf_counter() - began_s))
        finally:
            kill_and_reap(worker)
    ratios = sorted(tasks / plain for tasks, plain in zip(rates["tasks"], rates["plain"], strict=True))
    print(
        f"jobs/s with results {median(rates['tasks']):,.0f}, without {median(rates['plain']):,.0f}: "
        f"{median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
    )


def fill(task, count):
    """Enqueue jobs, and return a sample of them."""
    sample = []
    calls = [task.prepare(value) for value in range(min(CHUNK, count))]
    for first in range(0, count, CHUNK):
        jobs = task.enqueue_many(calls[: count - first])
        sample += random.sample(jobs, min(len(jobs), max(2, LOOKUPS * CHUNK // count)))
    return sample


async def drain(name, count):
    """Store a result for each job, out of order as a worker does. Return the jobs per second."""
    record = job_records.success(b"1", started_ms=time.time_ns() // 1_000_000, bytes_max=1_000)
    async with plait.connect() as client, (await client.queue(name)).consume(prefetch=1_000) as consumer:
        began_s, done = time.perf_counter(), 0
        while done < count:
            messages = [await anext(consumer), *consumer.take_ready(min(249, count - done - 1))]
            for half in (messages[::2], messages[1::2]):  # so that no two neighbours share a row in the ledger
                for message in half:
                    message.lease.tracker.settle(message.lease, message.offset, "ack", outcome=record)
                await anyio.lowlevel.checkpoint()
            done += len(messages)
        await consumer.flush()
        return count / (time.perf_counter() - began_s)


def lookup_us(jobs):
    times_s = []
    for job in random.choices(jobs, k=LOOKUPS):
        began_s = time.perf_counter()
        job.result(0)
        times_s.append(time.perf_counter() - began_s)
    return median(times_s) * 1e6


def resident_bytes(broker):
    return int(Path(f"/proc/{broker.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def size_rows(jobs):
    """Fill and drain a backlog five times. The first also fills the node's caches, which have fixed limits."""
    backlog = jobs // 5
    with running_broker() as (broker, _):
        few, large, small = stored_task("few"), stored_task("large"), stored_task("small")
        few_jobs = fill(few, 1_000)
        anyio.run(drain, "few", 1_000)
        many_jobs, large_rates, small_rates, sizes = [], [], [], [resident_bytes(broker)]
        for _ in range(5):
            many_jobs += fill(large, backlog)
            large_rates.append(anyio.run(drain, "large", backlog))
            for _ in range(3):
                fill(small, SMALL_BACKLOG)
                small_rates.append(anyio.run(drain, "small", SMALL_BACKLOG))
            sizes.append(resident_bytes(broker))
        kept = backlog + 3 * SMALL_BACKLOG
        print("the node's MiB after each fifth:", *(size >> 20 for size in sizes))
        print(
            f"bytes per kept result: {(sizes[-1] - sizes[0]) / (5 * kept):.1f} in all, "
            f"{(sizes[-1] - sizes[1]) / (4 * kept):.1f} after the first fifth"
        )
        pairs = [(lookup_us(many_jobs), lookup_us(few_jobs)) for _ in range(ROUNDS)]
        among_many, among_few = (median(column) for column in zip(*pairs, strict=True))
        ratio = among_many / among_few
        print(f"µs per result among {jobs:,}: {among_many:.0f}, among 1,000: {among_few:.0f}: {ratio:.2f}")
        deep, shallow = median(large_rates), median(small_rates)
        print(f"jobs/s draining {backlog:,}: {deep:,.0f}, {SMALL_BACKLOG:,}: {shallow:,.0f}: {deep / shallow:.2f}")


def interleaved_row(jobs):
    """The backlog grows while results are stored, so results lie between its jobs and split it into ranges."""
    ranges, step = jobs // 100, 20
    with running_broker():
        task = stored_task("mixed")
        calls = [task.prepare(value) for value in range(step + 1)]
        record = job_records.success(b"1", started_ms=0, bytes_max=1_000)

        async def grow():
            await task.aenqueue_many(calls)
            async with plait.connect() as client, (await client.queue("mixed")).consume(prefetch=2) as consumer:
                for _ in range(ranges):
                    message = await anext(consumer)
                    message.lease.tracker.settle(message.lease, message.offset, "ack", outcome=record)
                    await task.aenqueue_many(calls)

        anyio.run(grow)
        mixed = anyio.run(drain, "mixed", ranges * step)
        task = stored_task("whole")
        for _ in range(ranges):
            task.enqueue_many([task.prepare(0)] * step)
        whole = anyio.run(drain, "whole", ranges * step)
    ratio = mixed / whole
    print(
        f"jobs/s draining {ranges * step:,} in {ranges:,} ranges: {mixed:,.0f}, in one: {whole:,.0f}: {ratio:.2f}"
    )


ROWS = {"rate": rate_row, "size": size_rows, "interleaved": interleaved_row}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", default=list(ROWS), help=", ".join(ROWS))
    parser.add_argument("--jobs", type=int, default=5_000_000)
    arguments = parser.parse_args()
    for row in arguments.rows:
        ROWS[row](arguments.jobs)
