"""Queue scenarios for the cluster benchmark's client process, `plait.tools.bench.cluster.load`."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from statistics import median

import anyio

from plait import Client, Consumer, Queue, connect
from plait.client.messages.delivery import DeliveryOptions
from plait.tools.bench.cluster.plan import CLUSTER_WORKLOAD, Job, JobResult, wait_for_start
from plait.tools.bench.single.load import CONNECT_TIMEOUT_S, values
from plait.wire.errors import LeaseLost, OutcomeUnknown

FLOW_LEASE_S = 10.0
"""Lease duration, which bounds the wait for redelivery if an ack is lost in a leader change."""
HELD_LEASE_S = 3_600.0
"""Long enough that only the consumer's death, not lease expiry, requeues its messages."""
DUE_EVERY_S = 0.01
"""Interval between the delayed messages whose lateness is measured."""
DUE_SPREAD = 0.618
"""Step between successive delays, modulo one second, so that messages fall due out of publish order."""
EMPTY_EVERY_S = 0.01
"""Interval between checks that the queue is empty at the end of a round."""
PRIORITIES = 10


def _next_hour(number: int) -> DeliveryOptions:
    """Return a delay of one to two hours, chosen so that messages fall due out of publish order."""
    return {"delay_s": 3_600 + number * 7_919 % 3_600_000 / 1000}


OPTION_BUILDERS: dict[str, Callable[[int], DeliveryOptions]] = {
    "": lambda _: {},
    "priority": lambda number: {"priority": number % PRIORITIES},
    "delay": lambda _: {"delay_s": CLUSTER_WORKLOAD.delay_ms / 1000},
    "next hour": _next_hour,
}


async def flow(client: Client, job: Job) -> JobResult:
    """Measure end-to-end queue throughput, with one producer and consumers spread across all nodes."""
    pipeline = _Flow(await client.queue(job.name, create=False), job)
    servers = job.servers.split(",")
    async with anyio.create_task_group() as group:
        for number in range(CLUSTER_WORKLOAD.consumers):
            group.start_soon(pipeline.consume, servers[number % len(servers)])
        await pipeline.run_round(max(1, job.records // 20))
        await wait_for_start()
        started_s, cpu_s = time.perf_counter(), time.process_time()
        await pipeline.run_round(job.records)
        ended_s = time.perf_counter()
        group.cancel_scope.cancel()
    return JobResult(job.records, started_s, ended_s, time.process_time() - cpu_s)


class _Flow:
    """The consumers of one queue and their acknowledgement count."""

    def __init__(self, queue: Queue, job: Job) -> None:
        self._queue = queue
        self._job = job
        self._consumers: list[Consumer] = []
        self._acknowledged = 0
        self._target = 0
        self._reached = anyio.Event()

    async def consume(self, server: str) -> None:
        """Run one consumer on its own connection."""
        async with connect(server, name="plait bench", connect_timeout_s=CONNECT_TIMEOUT_S) as client:
            queue = await client.queue(self._job.name, create=False)
            prefetch = CLUSTER_WORKLOAD.prefetch
            async with queue.consume(prefetch=prefetch, lease_s=FLOW_LEASE_S, auto_extend=False) as consumer:
                self._consumers.append(consumer)
                async for message in consumer:
                    message.ack_soon()
                    self._acknowledged += 1
                    if self._acknowledged >= self._target:
                        self._reached.set()

    async def run_round(self, count: int) -> None:
        """Publish `count` messages and wait until the queue is empty.

        Some messages may be delivered twice if load causes a leader change.
        """
        self._target, self._reached = self._acknowledged + count, anyio.Event()
        await _publish(self._queue, self._job, count)
        await self._reached.wait()
        for consumer in self._consumers:
            with suppress(LeaseLost, OutcomeUnknown):
                await consumer.flush()
        while (await self._queue.backlog()).records:  # noqa: ASYNC110 - polls the broker
            await anyio.sleep(EMPTY_EVERY_S)


async def fill(client: Client, job: Job) -> JobResult:
    """Publish messages to build a backlog."""
    queue = await client.queue(job.name, create=False)
    await wait_for_start()
    started_s, cpu_s = time.perf_counter(), time.process_time()
    await _publish(queue, job, job.records)
    return JobResult(job.records, started_s, time.perf_counter(), time.process_time() - cpu_s)


async def _publish(queue: Queue, job: Job, count: int) -> None:
    payloads, options = values(job.record_bytes), OPTION_BUILDERS[job.option]
    async with queue.producer() as producer:
        for number in range(count):
            await producer.send(payloads[number % len(payloads)], **options(number))


async def due(client: Client, job: Job) -> JobResult:
    """Publish messages delayed by one to two seconds and measure their median lateness."""
    queue = await client.queue(job.name, create=False)
    value = values(job.record_bytes)[0]
    await wait_for_start()
    started_s = time.perf_counter()

    async def publish() -> None:
        for number in range(job.records):
            delay = timedelta(seconds=1 + number * DUE_SPREAD % 1)
            await queue.publish(value, deliver_at=datetime.now(UTC) + delay)
            await anyio.sleep(DUE_EVERY_S)

    late_s: list[float] = []
    async with anyio.create_task_group() as group, queue.consume() as consumer:
        group.start_soon(publish)
        async for message in consumer:
            late_s.append(time.time() - message.delivery.deliver_at_ms / 1000)
            message.ack_soon()
            if len(late_s) == job.records:
                break
    return JobResult(len(late_s), started_s, time.perf_counter(), median_s=median(late_s))


async def failover(client: Client, job: Job) -> JobResult:
    """Kill the queue's leader and measure the time until a publish and a delivery to a new consumer succeed."""
    queue = await client.queue(job.name, create=False)
    await _take_one(queue, job)
    await wait_for_start()
    started_s = time.perf_counter()
    os.kill(job.kill_pid, signal.SIGKILL)
    await _take_one(queue, job)
    return JobResult(1, started_s, time.perf_counter())


async def _take_one(queue: Queue, job: Job) -> None:
    """Publish one message and consume one, leaving the backlog unchanged."""

    async def take() -> None:
        async with queue.consume(prefetch=1) as consumer:
            async for message in consumer:
                await message.ack()
                break

    async with anyio.create_task_group() as group:
        group.start_soon(take)
        await queue.publish(values(job.record_bytes)[0])


async def hold(client: Client, job: Job) -> JobResult:
    """Lease all messages and hold them until this process is killed."""
    queue = await client.queue(job.name, create=False)
    async with queue.consume(prefetch=job.records, lease_s=HELD_LEASE_S) as consumer:
        await _receive(consumer, job.records)
        await wait_for_start()
    return JobResult(job.records, 0.0, 0.0)


async def redeliver(client: Client, job: Job) -> JobResult:
    """Kill the consumer that holds all leases and measure the time until its messages are redelivered."""
    queue = await client.queue(job.name, create=False)
    async with queue.consume(prefetch=job.records, lease_s=HELD_LEASE_S) as consumer:
        await wait_for_start()
        started_s = time.perf_counter()
        os.kill(job.kill_pid, signal.SIGKILL)
        await _receive(consumer, job.records)
        ended_s = time.perf_counter()
    return JobResult(job.records, started_s, ended_s)


async def _receive(consumer: Consumer, count: int) -> None:
    async for _ in consumer:
        count -= 1
        if not count:
            break


DELIVERY_SCENARIOS: dict[str, Callable[[Client, Job], Awaitable[JobResult]]] = {
    "flow": flow,
    "fill": fill,
    "due": due,
    "queue-failover": failover,
    "hold": hold,
    "redeliver": redeliver,
}
