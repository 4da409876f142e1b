"""Client process of the cluster benchmark: python -m plait.bench.cluster.load JOB_JSON [PROFILE_FILE].

The client prints {"ready":1}, waits for a line on stdin, then prints progress samples and a result as JSON lines.
Closing stdin stops the `stream` scenario. Times come from time.perf_counter, which all processes share on Linux.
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
from plait.bench.cluster.delivery_load import DELIVERY_SCENARIOS
from plait.bench.cluster.plan import CLUSTER_WORKLOAD, Orders, Span, Tick, say, told_to_go
from plait.bench.single.load import CONNECT_TIMEOUT_S, values

TICK_S = 0.25
"""Interval between progress reports."""
DEADLINE_S = 120.0
"""Request deadline, long enough that a slow response is measured instead of failing the run."""
CHECK_RECORDS = 100
"""Records sent between clock checks."""
BUFFER_BYTES_MAX = 2 * 1024 * 1024
"""Producer buffer in `stream`. Bounds how far reported progress can run ahead of stored records."""


async def publish(client: Client, orders: Orders) -> Span:
    """Warm up, then measure one producer publishing to all partitions."""
    topic = await client.topic(orders.name, create=False)
    payloads = values(orders.record_bytes)
    async with topic.producer() as producer:
        for number in range(orders.records // 20):
            await producer.send(payloads[number % len(payloads)])
        await producer.flush()
        await told_to_go()
        begun_s, cpu_s = time.perf_counter(), time.process_time()
        for number in range(orders.records):
            await producer.send(payloads[number % len(payloads)])
        await producer.flush()
    return Span(orders.records, begun_s, time.perf_counter(), time.process_time() - cpu_s)


async def stream(client: Client, orders: Orders) -> Span:
    """Publish and report progress until stdin is closed."""
    topic = await client.topic(orders.name, create=False)
    payloads = values(orders.record_bytes)[:CHECK_RECORDS]
    await told_to_go()
    begun_s, cpu_s = time.perf_counter(), time.process_time()
    done, told_s = 0, begun_s
    enough = anyio.Event()

    async def wait_for_the_end() -> None:
        await anyio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True)
        enough.set()

    async with anyio.create_task_group() as group, topic.producer(buffer_bytes_max=BUFFER_BYTES_MAX) as producer:
        group.start_soon(wait_for_the_end)
        while not enough.is_set():
            for value in payloads:
                await producer.send(value)
            done += len(payloads)
            if time.perf_counter() - told_s >= TICK_S:
                told_s = time.perf_counter()
                say(Tick(done, told_s))
        await producer.flush()
    return Span(done, begun_s, time.perf_counter(), time.process_time() - cpu_s)


async def outlive(client: Client, orders: Orders) -> Span:
    """Kill a node and measure the time until a publish succeeds on every partition."""
    topic = await client.topic(orders.name, create=False)
    for partition in range(orders.partitions):
        await topic.publish(b"before", partition=partition)
    await told_to_go()
    if orders.busy_s:
        with anyio.move_on_after(orders.busy_s):
            async with anyio.create_task_group() as group:
                for partition in range(orders.partitions):
                    group.start_soon(_trickle, topic, partition)
    begun_s = time.perf_counter()
    os.kill(orders.kill_pid, signal.SIGKILL)
    async with anyio.create_task_group() as group:
        for partition in range(orders.partitions):
            group.start_soon(partial(topic.publish, b"behind", partition=partition))
    return Span(orders.partitions, begun_s, time.perf_counter())


async def _trickle(topic: Topic, partition: int) -> None:
    while True:
        await topic.publish(b"trickle", partition=partition)
        await anyio.sleep(CLUSTER_WORKLOAD.trickle_ms / 1000)


async def create(client: Client, orders: Orders) -> Span:
    """Create queues with many requests in flight."""
    await told_to_go()
    begun_s, cpu_s = time.perf_counter(), time.process_time()
    left = iter(range(orders.records))
    done, told_s = 0, begun_s

    async def some() -> None:
        nonlocal done, told_s
        for number in left:
            await client.queue(f"{orders.name}-{number}", partitions=1)
            done += 1
            if time.perf_counter() - told_s >= TICK_S:
                told_s = time.perf_counter()
                say(Tick(done, told_s))

    async with anyio.create_task_group() as group:
        for _ in range(CLUSTER_WORKLOAD.creating):
            group.start_soon(some)
    return Span(done, begun_s, time.perf_counter(), time.process_time() - cpu_s)


SCENARIOS: dict[str, Callable[[Client, Orders], Awaitable[Span]]] = {
    "publish": publish,
    "stream": stream,
    "outlive": outlive,
    "create": create,
    **DELIVERY_SCENARIOS,
}


async def _main(orders: Orders) -> Span:
    name, deadline_s, connect_s = "plait bench", DEADLINE_S, CONNECT_TIMEOUT_S
    async with connect(orders.servers, name=name, deadline_s=deadline_s, connect_timeout_s=connect_s) as client:
        return await SCENARIOS[orders.scenario](client, orders)


def main() -> None:
    """Run the job given on the command line and print its result."""
    orders = msgspec.json.decode(sys.argv[1], type=Orders)
    profile_file = sys.argv[2] if len(sys.argv) > 2 else ""
    if not profile_file:
        say(anyio.run(_main, orders, backend="trio"))
        return
    import cProfile

    profile = cProfile.Profile()
    with profile:
        span = anyio.run(_main, orders, backend="trio")
    profile.dump_stats(profile_file)
    say(span)


if __name__ == "__main__":
    main()
