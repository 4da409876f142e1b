"""Jobs with results, failures, cancels, retries, redrives, unique keys and batches."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from msgspec import msgpack

from node.broker.consume.attachment import Attachment
from node.broker.consume.consumers import ConsumerOptions
from node.broker.facade import Broker
from node.dispatch.consumer import LeasedRun
from node.partition.jobs.reader import Wanted
from node.state.redrive import RedriveSpec
from plait.wire.batch import BatchBuilder
from plait.wire.batch.builder import Headers
from plait.wire.errors import NotFound, PlaitError
from plait.wire.headers.delivery import Delivery
from plait.wire.headers.jobs import AFTER, NONCE, TASK, UNIQUE, Awaited
from plait.wire.jobs import JobReport, Outcome
from plait.wire.partitioning import partition_for_key
from tests.sim.cluster.gateways.job_history import QUEUE, Job, JobHistory, Phase, result_of
from tests.sim.cluster.gateways.workload import Client, Workload, outcome, surely, until

if TYPE_CHECKING:
    from tests.sim.cluster.gateways.world import GatewayWorld

DEAD_LETTERS = "failed"
UNFINISHED_MAX = 12
RECENT_JOBS = 15
SHORT_KEEP_MS = 1_500
EVERYTHING = Wanted(result=True, details=True)


class Held(NamedTuple):
    partition: int
    lease_id: int
    offset: int


class Jobs(Workload):
    """On each node, one client enqueues, one is a worker, and one looks up, cancels, retries and redrives."""

    clients_per_node = 3

    def __init__(self, world: GatewayWorld) -> None:
        super().__init__(world)
        self._settings = {
            "partitions": self.random.choice((1, 2)),
            "leases": self.random.choice(("durable", "durable", "soft")),
            "lease_ms": 1_000,
            "max_deliveries": 2,
            "dead_letter": self.random.choice((DEAD_LETTERS, DEAD_LETTERS, None)),
            **self.random.choice(({}, {"keep_jobs_ms": SHORT_KEEP_MS}, {"keep_jobs_bytes": 4_000})),
        }
        self._redrives = self._settings["dead_letter"] and self.random.random() < 0.5
        self._has_wrong_clocks = any(fault.kind == "wall jump" for fault in world.plan.faults)
        self.history = JobHistory(self._settings["partitions"], self.broken, self.reached)
        checks_snapshots = self.random.random() < 0.3  # to save time
        for log in self.history.logs:
            log.checks_snapshots = checks_snapshots
            self.partition_logs[log.name] = log

    @property
    def acknowledged(self) -> int:
        return len(self.history.jobs)

    async def prepare(self, broker: Broker) -> None:
        await broker.admin.create("queue", DEAD_LETTERS, {}).wait()
        await broker.admin.create("queue", QUEUE, self._settings).wait()

    async def run(self, client: Client) -> None:
        await until(lambda: client.knows(QUEUE))
        if client.number == 2:
            await self._work(client, self.healed.is_set)
        while not self.healed.is_set():
            with suppress(PlaitError):
                await (self._operate if client.number else self._enqueue)(client)
            await client.think()

    # Producers

    async def _enqueue(self, client: Client) -> None:
        if sum(len(log.open) for log in self.history.logs) >= UNFINISHED_MAX:
            return
        if client.random.random() < 0.8:
            await self._publish_any(client)
            return
        ranges: dict[int, list[tuple[int, int]]] = {}
        for _ in range(client.random.randint(1, 3)):
            job = await self._publish_any(client)
            awaited = job.original or job
            offset = awaited.phases[-1].offset
            ranges.setdefault(awaited.id.partition, []).append((offset, offset))
        await self._publish(client, [(AFTER, Awaited(QUEUE, ranges).encode())])

    async def _publish_any(self, client: Client) -> Job:
        random = client.random
        delivery = Delivery(delay_ms=random.choice((None, None, 300)), ttl_ms=random.choice((None,) * 5 + (50,)))
        headers = list(delivery.headers())
        if random.random() < 0.3:
            headers.append((UNIQUE, random.choice((b"a", b"b", b"d"))))
        return await self._publish(client, headers)

    async def _publish(self, client: Client, headers: Headers) -> Job:
        value = client.next_value("job")
        partitions = self._settings["partitions"]
        unique = dict(headers).get(UNIQUE)
        partition = (
            client.random.randrange(partitions) if unique is None else partition_for_key(unique, partitions)
        )
        builder = BatchBuilder()
        builder.append(value, headers=[(TASK, b"work"), (NONCE, value), *headers], timestamp_ms=1)
        stored = await client.broker.publisher.publish(QUEUE, partition, builder.build(), client.name).wait()
        job = self.history.jobs[value]
        if (stored.partition, stored.base_offset) != (job.id.partition, job.id.offset):
            self.broken(f"{job.id} was confirmed as {stored}")
        return job

    # Workers

    async def _work(self, client: Client, is_over: Callable[[], bool]) -> None:
        while not is_over():
            worker = _Worker(self, client)
            await surely(client, worker.attach)
            while not (is_over() or worker.is_closed) and client.random.random() > 0.02:
                with suppress(PlaitError):
                    await worker.step()
                await client.think()
            await outcome(worker.attachment.detach())

    # Operators

    async def _operate(self, client: Client) -> None:
        recent = list(self.history.jobs.values())[-RECENT_JOBS:]
        if not recent:
            return
        random = client.random
        job = random.choice(random.choice((recent, recent, list(self.history.jobs.values()))))
        failed = [each for each in recent if each.phases and "failed" in each.phases[-1].statuses]
        unfinished = [run.job for log in self.history.logs for run in log.open.values()]
        choice = random.random()
        if choice < 0.2:
            await self._cancel(client, random.choice(unfinished or [job]))
        elif choice < 0.5:
            await self._retry(client, random.choice((job, *failed[-1:])))
        elif choice < 0.55 and self._redrives:
            self.history.has_redriven = True
            await client.broker.queues.redrive(DEAD_LETTERS, RedriveSpec(client.next_value().decode())).wait()
        else:
            await self._look_up(client, job, wait_ms=random.choice((0, 0, 300)))

    async def _look_up(self, client: Client, job: Job, wait_ms: int = 0) -> None:
        await self._checked(job, client.broker.jobs.get(job.id, EVERYTHING, wait_ms).wait, has_result=True)

    async def _cancel(self, client: Client, job: Job) -> None:
        cancelled = job.original or job
        copies = cancelled.copies
        report = await self._checked(job, client.broker.jobs.cancel(job.id).wait)
        is_stopped = report is None or report.ended_ms or report.is_cancelling
        if not is_stopped and cancelled.copies == copies:
            self.broken(f"{job.id} was cancelled, and is {report}")

    async def _retry(self, client: Client, job: Job) -> None:
        retried = job.original or job
        retried.retries += 1
        before = retried.phases[-1]
        report = await self._checked(job, client.broker.jobs.retry(job.id, "", lambda key: None).wait)
        is_due = before.has_ended and before.statuses != ("done",)
        if report is not None and is_due and retried.phases[-1] is before:
            self.broken(f"{job.id} was retried, and is still {before}")

    async def _checked(
        self, asked: Job, request: Callable[[], Awaitable[JobReport]], *, has_result: bool = False
    ) -> JobReport | None:
        job = asked.original or asked
        first_phase = len(job.phases) - 1
        try:
            report = await request()
        except NotFound:
            if not self._may_be_forgotten(job.phases[first_phase:], is_duplicate=asked is not job):
                self.broken(f"{asked.id} is unknown, although it is in one of {job.phases[first_phase:]}")
            self.reached("job forgotten")
            return None
        self.history.check_report(job, job.phases[first_phase:], report, has_result=has_result)
        return report

    def _may_be_forgotten(self, phases: list[Phase], *, is_duplicate: bool) -> bool:
        has_limit = self._has_wrong_clocks or not self._settings.keys().isdisjoint(
            ("keep_jobs_ms", "keep_jobs_bytes")
        )
        return has_limit and (is_duplicate or any(phase.has_ended for phase in phases))

    async def finish(self, client: Client) -> None:
        await self._work(client, lambda: not any(log.open for log in self.history.logs))
        for job in self.random.sample(list(self.history.jobs.values()), min(30, len(self.history.jobs))):
            await surely(client, partial(self._look_up, client, job))
        if "keep_jobs_ms" in self._settings and not self._has_wrong_clocks:
            await self._work(client, self._is_log_free)

    def _is_log_free(self) -> bool:
        return not any(log.state.live_entries() for log in self.history.logs)


class _Worker:
    attachment: Attachment

    def __init__(self, workload: Jobs, client: Client) -> None:
        self.is_closed = False
        self._workload = workload
        self._history = workload.history
        self._client = client
        self._held: list[Held] = []
        self._received: set[Held] = set()

    async def attach(self) -> None:
        options = ConsumerOptions(4, 0, self._client.name)
        self.attachment = await self._client.broker.consumers.attach(QUEUE, "", options, self).wait()

    def on_closed(self, error: Exception) -> None:
        self.is_closed = True

    def deliver(self, partition: int, runs: list[LeasedRun]) -> None:
        for leased in runs:
            for offset in range(leased.run.first_offset, leased.run.last_offset + 1):
                self._history.check_delivery(partition, offset, leased.lease_id)
                held = Held(partition, leased.lease_id, offset)
                if held not in self._received:  # a new leader may repeat a delivery
                    self._received.add(held)
                    self._held.append(held)

    async def step(self) -> None:
        if not self._held:
            return
        random = self._client.random
        partition = random.choice(self._held).partition
        by_offset = {held.offset: held for held in self._held if held.partition == partition}
        chosen = random.sample(list(by_offset.values()), random.randint(1, len(by_offset)))
        action = random.choice(("ack", "ack", "ack", "return", "return", "reject", "progress"))
        items = [(held.lease_id, held.offset, held.offset) for held in chosen]
        jobs = [self._history.logs[partition].runs[held.offset].job for held in chosen]
        if action == "progress":
            await self.attachment.settle(partition, action, 0, items[:1], jobs[0].value.decode()).wait()
            return
        self._held = [held for held in self._held if held not in chosen]
        results = [result_of(job.value, held.lease_id) for job, held in zip(jobs, chosen, strict=True)]
        outcomes = [Outcome(result=each) if action == "ack" else Outcome(error=each.decode()) for each in results]
        encoded = list(map(msgpack.encode, outcomes))
        settled = await self.attachment.settle(
            partition, action, random.choice((0, 200)), items, "", encoded
        ).wait()
        for job, held, result in zip(jobs, chosen, results, strict=True) if action == "ack" else ():
            is_confirmed = not any(first <= held.offset <= last for first, last in settled.lost)
            if is_confirmed != (job.phases[-1].result == result):
                self._workload.broken(f"{job.id} is in {job.phases[-1]}, but the ack of {held} got {settled}")
