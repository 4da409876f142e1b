"""Client process of the cluster benchmark: python -m plait.tools.bench.cluster.load JOB_JSON [PROFILE_FILE].

The client prints {"ready":1}, waits for a line on stdin, then prints progress samples and a result as JSON lines.
Closing stdin stops `stream` and `scatter`. Times come from time.perf_counter, which all processes share on Linux.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial

import anyio
import msgspec

from plait import Client, Topic, connect
from plait.tools.bench.cluster.delivery_load import DELIVERY_SCENARIOS
from plait.tools.bench.cluster.plan import CLUSTER_WORKLOAD, Job, JobResult, ProgressSample, report, wait_for_start
from plait.tools.bench.cluster.scale_load import SCALE_SCENARIOS
from plait.tools.bench.harness.profiling import profiled
from plait.tools.bench.single.load import CONNECT_TIMEOUT_S, values

TICK_S = 0.25
"""Interval between progress reports."""
DEADLINE_S = 120.0
"""Request deadline, long enough that a slow response is measured instead of failing the run."""
CHECK_RECORDS = 100
"""Records that `stream` sends before it checks whether to stop or report progress."""
BUFFER_BYTES_MAX = 2 * 1024 * 1024
"""Producer buffer in `stream`. Bounds how far reported progress can run ahead of stored records."""


async def publish(client: Client, job: Job) -> JobResult:
    """Warm up, then measure one producer publishing to all partitions."""
    topic = await client.topic(job.name, create=False)
    payloads = values(job.record_bytes)
    async with topic.producer() as producer:
        for number in range(job.records // 20):
            await producer.send(payloads[number % len(payloads)])
        await producer.flush()
        await wait_for_start()
        started_s, cpu_s = time.perf_counter(), time.process_time()
        for number in range(job.records):
            await producer.send(payloads[number % len(payloads)])
        await producer.flush()
    return JobResult(job.records, started_s, time.perf_counter(), time.process_time() - cpu_s)


async def stream(client: Client, job: Job) -> JobResult:
    """Publish and report progress until stdin is closed."""
    topic = await client.topic(job.name, create=False)
    payloads = values(job.record_bytes)[:CHECK_RECORDS]
    await wait_for_start()
    started_s, cpu_s = time.perf_counter(), time.process_time()
    done, reported_s = 0, started_s
    stopped = anyio.Event()

    async def wait_for_stop() -> None:
        await anyio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True)
        stopped.set()

    async with anyio.create_task_group() as group, topic.producer(buffer_bytes_max=BUFFER_BYTES_MAX) as producer:
        group.start_soon(wait_for_stop)
        while not stopped.is_set():
            for value in payloads:
                await producer.send(value)
            done += len(payloads)
            if time.perf_counter() - reported_s >= TICK_S:
                reported_s = time.perf_counter()
                report(ProgressSample(done, reported_s))
        await producer.flush()
    return JobResult(done, started_s, time.perf_counter(), time.process_time() - cpu_s)


async def failover(client: Client, job: Job) -> JobResult:
    """Kill a node and measure the time until a publish succeeds on every partition."""
    topic = await client.topic(job.name, create=False)
    for partition in range(job.partitions):
        await topic.publish(b"before", partition=partition)
    await wait_for_start()
    if job.busy_s:
        with anyio.move_on_after(job.busy_s):
            async with anyio.create_task_group() as group:
                for partition in range(job.partitions):
                    group.start_soon(_trickle, topic, partition)
    started_s = time.perf_counter()
    os.kill(job.kill_pid, signal.SIGKILL)
    async with anyio.create_task_group() as group:
        for partition in range(job.partitions):
            group.start_soon(partial(topic.publish, b"behind", partition=partition))
    return JobResult(job.partitions, started_s, time.perf_counter())


async def _trickle(topic: Topic, partition: int) -> None:
    while True:
        await topic.publish(b"trickle", partition=partition)
        await anyio.sleep(CLUSTER_WORKLOAD.trickle_ms / 1000)


async def create(client: Client, job: Job) -> JobResult:
    """Create queues with many requests in flight."""
    await wait_for_start()
    started_s, cpu_s = time.perf_counter(), time.process_time()
    left = iter(range(job.records))
    done, reported_s = 0, started_s

    async def worker() -> None:
        nonlocal done, reported_s
        for number in left:
            await client.queue(f"{job.name}-{number}", partitions=1)
            done += 1
            if time.perf_counter() - reported_s >= TICK_S:
                reported_s = time.perf_counter()
                report(ProgressSample(done, reported_s))

    async with anyio.create_task_group() as group:
        for _ in range(CLUSTER_WORKLOAD.concurrent_creates):
            group.start_soon(worker)
    return JobResult(done, started_s, time.perf_counter(), time.process_time() - cpu_s)


SCENARIOS: dict[str, Callable[[Client, Job], Awaitable[JobResult]]] = {
    "publish": publish,
    "stream": stream,
    "failover": failover,
    "create": create,
    **DELIVERY_SCENARIOS,
    **SCALE_SCENARIOS,
}


async def _main(job: Job) -> JobResult:
    name, deadline_s, connect_s = "plait bench", DEADLINE_S, CONNECT_TIMEOUT_S
    async with connect(job.servers, name=name, deadline_s=deadline_s, connect_timeout_s=connect_s) as client:
        return await SCENARIOS[job.scenario](client, job)


def main() -> None:
    job = msgspec.json.decode(sys.argv[1], type=Job)
    with profiled(sys.argv[2] if len(sys.argv) > 2 else ""):
        result = anyio.run(_main, job, backend="trio")
    report(result)


if __name__ == "__main__":
    main()
