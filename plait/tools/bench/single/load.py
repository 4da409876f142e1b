"""Client process of the single-broker benchmark: python -m plait.tools.bench.single.load JOB_JSON [PROFILE_FILE].

The client runs one scenario and prints JSON lines: {"done": N} for progress, then the result.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Awaitable, Callable
from statistics import median
from typing import Any

import anyio
import msgspec

from plait import Client, Consumer, Queue, connect
from plait.tools.bench.harness.process_usage import cpu_seconds
from plait.tools.bench.harness.profiling import profiled
from plait.tools.bench.single.plan import WORKLOAD

REPORT_EVERY = 10_000
"""Records between progress reports."""
SYNC_BYTES = 4096
"""Size of each write that times the disk's fdatasync. Equals the broker's log write for one small record."""
CONNECT_TIMEOUT_S = 30.0


class Job(msgspec.Struct, frozen=True):
    """A client process's scenario and parameters."""

    scenario: str
    server: str
    name: str
    records: int = 0
    record_bytes: int = 100
    waiting: int = 0
    """The backlog that the scenario "hold" maintains."""
    broker_pid: int = 0
    """With 0, the broker's CPU time is not measured."""
    probe_file: str = ""
    """The file in which the scenario "sync" times the disk."""
    seconds_max: float = 120.0


class Result(msgspec.Struct):
    records: int
    seconds: float
    broker_cpu_s: float = 0.0
    client_cpu_s: float = 0.0
    publish_median_s: float = 0.0
    sync_median_s: float = 0.0

    @property
    def rate(self) -> float:
        """Records per second."""
        return self.records / self.seconds if self.seconds else 0.0


class Stopwatch:
    """Measures wall time and the CPU time of the broker and the client."""

    def __init__(self, broker_pid: int) -> None:
        self._pid = broker_pid
        self._broker_cpu_s = cpu_seconds(self._pid) if self._pid else 0.0
        self._client_cpu_s = time.process_time()
        self._started_s = time.perf_counter()

    def end(self, records: int) -> Result:
        """Return the times elapsed since the stopwatch was created."""
        seconds = time.perf_counter() - self._started_s
        broker = cpu_seconds(self._pid) - self._broker_cpu_s if self._pid else 0.0
        return Result(records, seconds, broker, time.process_time() - self._client_cpu_s)


def values(record_bytes: int) -> list[bytes]:
    """Build distinct payloads of the given size."""
    return [(b"%08d" % number) + b"x" * (record_bytes - 8) for number in range(WORKLOAD.values)]


def progress(done: int) -> None:
    """Report the number of completed records to the parent process."""
    sys.stdout.write(f'{{"done":{done}}}\n')
    sys.stdout.flush()


async def publish(client: Client, job: Job) -> Result:
    """Publish to a topic with one batching, pipelined producer."""
    topic = await client.topic(job.name)
    return await _produce(topic, job)


async def fill(client: Client, job: Job) -> Result:
    """Publish to a queue with one batching, pipelined producer."""
    return await _produce(await client.queue(job.name), job)


async def _produce(destination: Any, job: Job) -> Result:
    payloads = values(job.record_bytes)
    watch = Stopwatch(job.broker_pid)
    sent = 0
    async with destination.producer() as producer:
        while sent < job.records:
            for value in payloads:
                await producer.send(value)
            sent += len(payloads)
            if sent % REPORT_EVERY == 0:
                progress(sent)
        await producer.flush()
    return watch.end(sent)


async def read(client: Client, job: Job) -> Result:
    """Read a topic from beginning to end with one reader."""
    topic = await client.topic(job.name)
    watch = Stopwatch(job.broker_pid)
    count = 0
    size_bytes = 0
    async for message in topic.read(to_end=True):
        count += 1
        size_bytes += len(message.value)
        if count % REPORT_EVERY == 0:
            progress(count)
    if size_bytes != count * job.record_bytes:
        raise RuntimeError(f"read {size_bytes} bytes in {count} records of {job.record_bytes}")
    return watch.end(count)


class Drain:
    """Drains a queue with several consumers, each on its own connection."""

    def __init__(self, job: Job, prefetch: int) -> None:
        self.job = job
        self.acknowledged = 0
        self.done = anyio.Event()
        self._prefetch = prefetch
        self._stopwatch: Stopwatch | None = None
        self.on_refill_due: Callable[[], None] = lambda: None
        """Called after every `WORKLOAD.refill` acknowledgements."""

    async def run(self) -> Result:
        """Consume until `job.records` messages are acknowledged. After a timeout, return an empty result."""
        result = Result(records=0, seconds=0.0)
        with anyio.move_on_after(self.job.seconds_max):
            async with anyio.create_task_group() as group:
                for _ in range(WORKLOAD.consumers):
                    group.start_soon(self._consume)
                await self.done.wait()
                assert self._stopwatch is not None, "the first delivery starts the stopwatch"
                result = self._stopwatch.end(self.acknowledged)
                group.cancel_scope.cancel()
        return result

    async def _consume(self) -> None:
        async with connected(self.job) as client:
            queue = await client.queue(self.job.name)
            async with queue.consume(prefetch=self._prefetch, auto_extend=False) as consumer:
                await self._acknowledge(consumer)

    async def _acknowledge(self, consumer: Consumer) -> None:
        async for message in consumer:
            if self._stopwatch is None:
                self._stopwatch = Stopwatch(self.job.broker_pid)
            message.ack_soon()
            self.acknowledged += 1
            if self.acknowledged % REPORT_EVERY == 0:
                progress(self.acknowledged)
            if self.acknowledged % WORKLOAD.refill == 0:
                self.on_refill_due()
            if self.acknowledged >= self.job.records:
                await consumer.flush()
                self.done.set()


async def drain(client: Client, job: Job) -> Result:
    """Lease and acknowledge every message in a queue."""
    return await Drain(job, WORKLOAD.prefetch).run()


async def hold(client: Client, job: Job) -> Result:
    """Consume a queue while a producer refills it, keeping the backlog constant."""
    queue = await client.queue(job.name)
    await _top_up(queue, job)
    records_wanted = 0
    wake = anyio.Event()

    def request_refill() -> None:
        nonlocal records_wanted, wake
        records_wanted += WORKLOAD.refill
        wake.set()
        wake = anyio.Event()

    async def refill() -> None:
        payloads = values(job.record_bytes)[: WORKLOAD.refill]
        records_sent = 0
        async with queue.producer() as producer:
            while True:
                if records_sent >= records_wanted:
                    await wake.wait()
                for value in payloads:
                    await producer.send(value)
                records_sent += len(payloads)

    consumers = Drain(job, WORKLOAD.hold_prefetch)
    consumers.on_refill_due = request_refill
    async with anyio.create_task_group() as group:
        group.start_soon(refill)
        result = await consumers.run()
        group.cancel_scope.cancel()
    return result


async def _top_up(queue: Queue, job: Job) -> None:
    missing = job.waiting - (await queue.backlog()).records
    if missing > 0:
        payload = values(job.record_bytes)[0]
        await queue.publish_many([payload] * missing)


async def sync(client: Client, job: Job) -> Result:
    """Compare single-publish latency with synced writes to a file on the same disk."""
    topic = await client.topic(job.name)
    value = values(job.record_bytes)[0]
    descriptor = os.open(job.probe_file, os.O_RDWR | os.O_CREAT)
    block = os.urandom(SYNC_BYTES)
    published: list[float] = []
    synced: list[float] = []
    try:
        os.posix_fallocate(descriptor, 0, SYNC_BYTES * (job.records + 1))
        os.fsync(descriptor)
        watch = Stopwatch(job.broker_pid)
        for number in range(job.records):
            started = time.perf_counter()
            await topic.publish(value)
            between = time.perf_counter()
            os.pwrite(descriptor, block, number * SYNC_BYTES)  # into preallocated space, like the broker
            os.fdatasync(descriptor)
            synced.append(time.perf_counter() - between)
            published.append(between - started)
            if number % 10 == 0:
                progress(number)
    finally:
        os.close(descriptor)
        os.unlink(job.probe_file)
    result = watch.end(job.records)
    result.publish_median_s = median(published)
    result.sync_median_s = median(synced)
    return result


SCENARIOS: dict[str, Callable[[Client, Job], Awaitable[Result]]] = {
    "publish": publish,
    "fill": fill,
    "read": read,
    "drain": drain,
    "hold": hold,
    "sync": sync,
}


def connected(job: Job) -> connect:
    return connect(job.server, name="plait bench", connect_timeout_s=CONNECT_TIMEOUT_S)


async def _main(job: Job) -> Result:
    async with connected(job) as client:
        return await SCENARIOS[job.scenario](client, job)


def main() -> None:
    job = msgspec.json.decode(sys.argv[1], type=Job)
    with profiled(sys.argv[2] if len(sys.argv) > 2 else ""):
        result = anyio.run(_main, job, backend="trio")
    sys.stdout.write(msgspec.json.encode(result).decode() + "\n")


if __name__ == "__main__":
    main()
