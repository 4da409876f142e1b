"""Scenarios with many queues for the cluster benchmark's client process, `plait.tools.bench.cluster.load`."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from itertools import cycle, takewhile
from typing import TypeVar

import anyio

from plait import Client, OutcomeUnknown, Queue
from plait.tools.bench.cluster.plan import CLUSTER_WORKLOAD, Job, JobResult, ProgressSample, report, wait_for_start

T = TypeVar("T")
BODY = bytes(CLUSTER_WORKLOAD.small_bytes)
REPORT_QUEUES = 100
"""Queues between progress reports."""
SAMPLE_STEP = 7_919
"""A prime. Steps of this size visit the queues in an order unrelated to their creation."""


async def use(client: Client, job: Job) -> JobResult:
    """Create queues, and publish and consume one message on each."""
    await wait_for_start()
    started_s, done = time.perf_counter(), 0

    async def use_one(number: int) -> None:
        nonlocal done
        queue = await client.queue(f"{job.name}-{number}", partitions=1)
        await queue.publish(BODY)
        async with queue.consume(prefetch=1) as consumer:
            async for message in consumer:
                with suppress(OutcomeUnknown):  # a new queue may be moving to its preferred leader
                    await message.ack()
                break
        done += 1
        if done % REPORT_QUEUES == 0:
            report(ProgressSample(done, time.perf_counter()))

    await _for_each(range(job.records), use_one)
    return JobResult(done, started_s, time.perf_counter())


async def scatter(client: Client, job: Job) -> JobResult:
    """Publish to all queues in turn until stdin is closed."""
    queues = await _open_all(client, job)
    await wait_for_start()
    started_s, done, stopped = time.perf_counter(), 0, False

    async def publish(queue: Queue) -> None:
        nonlocal done
        await queue.publish(BODY)
        done += 1

    async with anyio.create_task_group() as group:
        group.start_soon(_for_each, takewhile(lambda _: not stopped, cycle(queues)), publish)
        await anyio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True)
        stopped = True
    return JobResult(done, started_s, time.perf_counter())


async def failover(client: Client, job: Job) -> JobResult:
    """Kill a node, and publish to a few queues that it led and then to all. A progress sample marks the few."""
    queues, waiting = await _open_all(client, job), []
    for number in sorted(range(len(queues)), key=lambda number: number * SAMPLE_STEP % len(queues)):
        (partition,) = (await client.describe(queues[number].name)).details["partitions_detail"]
        if partition["leader"] == job.kill_node:
            waiting.append(queues[number])
        if len(waiting) == CLUSTER_WORKLOAD.waiting_queues:
            break
    await wait_for_start()
    started_s = time.perf_counter()
    os.kill(job.kill_pid, signal.SIGKILL)
    await _for_each(waiting, lambda queue: queue.publish(BODY))
    report(ProgressSample(len(waiting), time.perf_counter()))
    await _for_each(queues, lambda queue: queue.publish(BODY))
    return JobResult(len(queues), started_s, time.perf_counter())


async def _open_all(client: Client, job: Job) -> list[Queue]:
    queues: list[Queue] = []

    async def open_one(number: int) -> None:
        queues.append(await client.queue(f"{job.name}-{number}", create=False))

    await _for_each(range(job.records), open_one)
    return queues


async def _for_each(items: Iterable[T], request: Callable[[T], Awaitable[object]]) -> None:
    left = iter(items)

    async def worker() -> None:
        for item in left:
            await request(item)

    async with anyio.create_task_group() as group:
        for _ in range(CLUSTER_WORKLOAD.concurrent_creates):
            group.start_soon(worker)


SCALE_SCENARIOS: dict[str, Callable[[Client, Job], Awaitable[JobResult]]] = {
    "use": use,
    "scatter": scatter,
    "scale-failover": failover,
}
