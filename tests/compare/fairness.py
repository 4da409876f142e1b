"""Compares fair queues with plain ones, on real nodes and through the SDK: `python -m tests.compare.fairness`."""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from itertools import count
from pathlib import Path
from random import Random
from statistics import median, quantiles

import plait
from tests.compare import brokers
from tests.compare.processes import Processes

BODY = b"x" * 100
FAIR = {"fair_by": "header:tenant"}
TENANTS = 10_000
WORKERS = 50
WORK_S = 0.1
"""The mean time that a worker takes for a message of the busy tenant."""
QUIET_MESSAGES = 500
QUIET_INTERVAL_S = 0.02
NAMES = (f"queue-{number}" for number in count())


def message(tenant):
    return plait.Message(BODY, headers={"tenant": str(tenant)})


def summary(values):
    return f"{median(values):,.2f} ({min(values):,.2f} to {max(values):,.2f})"


async def quiet_p99_ms(queue, *others):
    """Return the p99 from the start of a quiet tenant's publish until a worker has it. Each queue has WORKERS."""
    random, waits = Random(1), []

    async def work(source):
        async with source.consume(prefetch=1) as consumer:
            async for each in consumer:
                if each.value == BODY:
                    await asyncio.sleep(random.uniform(0, 2 * WORK_S))
                else:
                    waits.append(time.perf_counter() - float(each.value))
                await each.ack()

    workers = [asyncio.create_task(work(each)) for each in (queue, *others) for _ in range(WORKERS)]
    await asyncio.sleep(1)
    for _ in range(QUIET_MESSAGES):
        await queue.publish(b"%f" % time.perf_counter(), headers={"tenant": "quiet"})
        await asyncio.sleep(random.uniform(0, 2 * QUIET_INTERVAL_S))
    await asyncio.sleep(1)
    for worker in workers:
        worker.cancel()
    await asyncio.gather(*workers, return_exceptions=True)
    assert len(waits) == QUIET_MESSAGES
    return 1_000 * quantiles(waits, n=100)[98]


async def wait(client, options):
    empty, busy = [await client.queue(next(NAMES), **FAIR) for _ in range(2)]
    await busy.publish_many([message("busy")] * 1_000_000)
    while (await busy.describe()).tenants[0]["ready"] < 1_000_000:  # noqa: ASYNC110 - the leader's state
        await asyncio.sleep(0.1)
    idle, loaded = [], []
    for _ in range(options.rounds):
        behind_ms = await quiet_p99_ms(busy)
        idle.append((behind_ms, await quiet_p99_ms(empty)))
        loaded.append((behind_ms, await quiet_p99_ms(empty, busy)))
    report("quiet p99 in ms, behind a million / empty", idle)
    report("the same, with the busy tenant's load beside the empty queue", loaded)
    await busy.delete()


async def seconds(client, settings, messages, prefetch):
    """Return how long it takes to publish the messages, and then to consume and acknowledge them."""
    queue = await client.queue(next(NAMES), **settings)
    start = time.perf_counter()
    await queue.publish_many(messages)
    published = time.perf_counter()
    async with queue.consume(prefetch=prefetch) as consumer:
        for _ in messages:
            (await anext(consumer)).ack_soon()
    consumed = time.perf_counter()
    await queue.delete()
    return published - start, consumed - published


async def rates(client, options, title, weights):
    messages = Random(1).choices(list(map(message, range(TENANTS))), weights, k=options.messages)
    rounds = []
    for _ in range(options.rounds):
        rounds.append([await seconds(client, settings, messages, options.prefetch) for settings in (FAIR, {})])
    for phase, part in ("publish", slice(0, 1)), ("consume", slice(1, 2)), ("both", slice(0, 2)):
        pairs = [[len(messages) / sum(each[part]) for each in pair] for pair in rounds]
        report(f"{title}, {phase}: messages/s, fair / plain", pairs)


async def even(client, options):
    await rates(client, options, "equally busy tenants", None)


async def skewed(client, options):
    await rates(client, options, "tenants by Zipf's law", [1 / rank for rank in range(1, TENANTS + 1)])


async def scan(client, options):
    """Turning the setting on reads the backlog, as a new leader does."""
    for tenants in 1, TENANTS:
        queue = await client.queue(next(NAMES))
        await queue.publish_many(Random(1).choices(list(map(message, range(tenants))), k=1_000_000))
        await queue.publish_many([message("last")] * 1_000)
        await asyncio.sleep(5)
        before_mib, start = options.resident_mib(), time.perf_counter()
        await queue.change(**FAIR)
        while "last" not in [each["tenant"] for each in (await queue.describe()).tenants]:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        grown_mib = options.resident_mib() - before_mib
        print(f"reading a million messages of {tenants}: {time.perf_counter() - start:.1f} s, {grown_mib} MiB")


def report(title, pairs):
    first, second = (median(each) for each in zip(*pairs, strict=True))
    print(f"{title}: {first:,.1f} / {second:,.1f} = {summary([one / other for one, other in pairs])}", flush=True)


MEASURES = {each.__name__: each for each in (wait, even, skewed, scan)}


async def run(measure, port, options):
    async with plait.connect(f"127.0.0.1:{port}") as client:
        await measure(client, options)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=MEASURES, default=list(MEASURES))
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--messages", type=int, default=300_000)
    parser.add_argument("--prefetch", type=int, default=1_000)
    parser.add_argument("--python", type=Path, default=Path(sys.executable), help="the interpreter of the nodes")
    options = parser.parse_args()
    for name in options.only:
        with tempfile.TemporaryDirectory() as folder, Processes(Path(folder) / "nodes") as processes:
            port = brokers.plait(processes, options.nodes, options.python).ports["native"]
            options.resident_mib = lambda: processes.memory_bytes() >> 20
            asyncio.run(run(MEASURES[name], port, options))


if __name__ == "__main__":
    main()
