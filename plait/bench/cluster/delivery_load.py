"""Queue scenarios for the cluster benchmark's client process, `plait.bench.cluster.load`."""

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
from plait.bench.cluster.plan import CLUSTER_WORKLOAD, Orders, Span, told_to_go
from plait.bench.single.load import CONNECT_TIMEOUT_S, values
from plait.client.delivery import DeliveryOptions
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


def _nothing(number: int) -> DeliveryOptions:
    return {}


def _priority(number: int) -> DeliveryOptions:
    return {"priority": number % PRIORITIES}


def _delay(number: int) -> DeliveryOptions:
    return {"delay_s": CLUSTER_WORKLOAD.delay_ms / 1000}


def _next_hour(number: int) -> DeliveryOptions:
    """Return a scattered, distinct delay between one and two hours."""
    return {"delay_s": 3_600 + number * 7_919 % 3_600_000 / 1000}


ASKS: dict[str, Callable[[int], DeliveryOptions]] = {
    "": _nothing,
    "priority": _priority,
    "delay": _delay,
    "next hour": _next_hour,
}


async def flow(client: Client, orders: Orders) -> Span:
    """Measure end-to-end queue throughput, with one producer and consumers spread across all nodes."""
    through = _Flow(await client.queue(orders.name, create=False), orders)
    servers = orders.servers.split(",")
    async with anyio.create_task_group() as group:
        for number in range(CLUSTER_WORKLOAD.consumers):
            group.start_soon(through.consume, servers[number % len(servers)])
        await through.pass_on(max(1, orders.records // 20))
        await told_to_go()
        begun_s, cpu_s = time.perf_counter(), time.process_time()
        await through.pass_on(orders.records)
        ended_s = time.perf_counter()
        group.cancel_scope.cancel()
    return Span(orders.records, begun_s, ended_s, time.process_time() - cpu_s)


class _Flow:
    """The consumers of one queue and their acknowledgement count."""

    def __init__(self, queue: Queue, orders: Orders) -> None:
        self._queue = queue
        self._orders = orders
        self._consumers: list[Consumer] = []
        self._acknowledged = 0
        self._wanted = 0
        self._reached = anyio.Event()

    async def consume(self, server: str) -> None:
        """Run one consumer on its own connection."""
        async with connect(server, name="plait bench", connect_timeout_s=CONNECT_TIMEOUT_S) as client:
            queue = await client.queue(self._orders.name, create=False)
            prefetch = CLUSTER_WORKLOAD.prefetch
            async with queue.consume(prefetch=prefetch, lease_s=FLOW_LEASE_S, auto_extend=False) as consumer:
                self._consumers.append(consumer)
                async for message in consumer:
                    message.ack_soon()
                    self._acknowledged += 1
                    if self._acknowledged >= self._wanted:
                        self._reached.set()

    async def pass_on(self, count: int) -> None:
        """Publish `count` messages and wait until the queue is empty.

        Some messages may be delivered twice if load causes a leader change.
        """
        self._wanted, self._reached = self._acknowledged + count, anyio.Event()
        await _publish(self._queue, self._orders, count)
        await self._reached.wait()
        for consumer in self._consumers:
            with suppress(LeaseLost, OutcomeUnknown):
                await consumer.flush()
        while (await self._queue.backlog()).records:  # noqa: ASYNC110 - polls the broker
            await anyio.sleep(EMPTY_EVERY_S)


async def fill(client: Client, orders: Orders) -> Span:
    """Publish messages to build a backlog."""
    queue = await client.queue(orders.name, create=False)
    await told_to_go()
    begun_s, cpu_s = time.perf_counter(), time.process_time()
    await _publish(queue, orders, orders.records)
    return Span(orders.records, begun_s, time.perf_counter(), time.process_time() - cpu_s)


async def _publish(queue: Queue, orders: Orders, count: int) -> None:
    payloads, options = values(orders.record_bytes), ASKS[orders.asks]
    async with queue.producer() as producer:
        for number in range(count):
            await producer.send(payloads[number % len(payloads)], **options(number))


async def due(client: Client, orders: Orders) -> Span:
    """Publish messages delayed by one to two seconds and measure their median lateness."""
    queue = await client.queue(orders.name, create=False)
    value = values(orders.record_bytes)[0]
    await told_to_go()
    begun_s = time.perf_counter()

    async def publish() -> None:
        for number in range(orders.records):
            delay = timedelta(seconds=1 + number * DUE_SPREAD % 1)
            await queue.publish(value, deliver_at=datetime.now(UTC) + delay)
            await anyio.sleep(DUE_EVERY_S)

    late_s: list[float] = []
    async with anyio.create_task_group() as group, queue.consume() as consumer:
        group.start_soon(publish)
        async for message in consumer:
            late_s.append(time.time() - message.delivery.deliver_at_ms / 1000)
            message.ack_soon()
            if len(late_s) == orders.records:
                break
    return Span(len(late_s), begun_s, time.perf_counter(), median_s=median(late_s))


async def revive(client: Client, orders: Orders) -> Span:
    """Kill the queue's leader and measure the time until a publish and a delivery to a new consumer succeed."""
    queue = await client.queue(orders.name, create=False)
    await _take_one(queue, orders)
    await told_to_go()
    begun_s = time.perf_counter()
    os.kill(orders.kill_pid, signal.SIGKILL)
    await _take_one(queue, orders)
    return Span(1, begun_s, time.perf_counter())


async def _take_one(queue: Queue, orders: Orders) -> None:
    """Publish one message and consume one, leaving the backlog unchanged."""

    async def take() -> None:
        async with queue.consume(prefetch=1) as consumer:
            async for message in consumer:
                await message.ack()
                break

    async with anyio.create_task_group() as group:
        group.start_soon(take)
        await queue.publish(values(orders.record_bytes)[0])


async def hold(client: Client, orders: Orders) -> Span:
    """Lease all messages and hold them until this process is killed."""
    queue = await client.queue(orders.name, create=False)
    async with queue.consume(prefetch=orders.records, lease_s=HELD_LEASE_S) as consumer:
        await _receive(consumer, orders.records)
        await told_to_go()
    return Span(orders.records, 0.0, 0.0)


async def inherit(client: Client, orders: Orders) -> Span:
    """Kill the consumer that holds all leases and measure the time until its messages are redelivered."""
    queue = await client.queue(orders.name, create=False)
    async with queue.consume(prefetch=orders.records, lease_s=HELD_LEASE_S) as consumer:
        await told_to_go()
        begun_s = time.perf_counter()
        os.kill(orders.kill_pid, signal.SIGKILL)
        await _receive(consumer, orders.records)
        ended_s = time.perf_counter()
    return Span(orders.records, begun_s, ended_s)


async def _receive(consumer: Consumer, count: int) -> None:
    async for _ in consumer:
        count -= 1
        if not count:
            break


DELIVERY_SCENARIOS: dict[str, Callable[[Client, Orders], Awaitable[Span]]] = {
    "flow": flow,
    "fill": fill,
    "due": due,
    "revive": revive,
    "hold": hold,
    "inherit": inherit,
}
