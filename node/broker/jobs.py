"""Looks up, lists, cancels and retries jobs, and single messages of a queue.

Rule: a retry makes a job run at most once more. A job that has a dead letter is retried by moving that back, so
that a later redrive cannot run it again.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from msgspec import convert
from msgspec.structs import replace

from cluster.catalogue.topics import Topic
from node.broker.results import PeekPage
from node.broker.service import BrokerService, spawned
from node.partition.browse.cursor import PeekQuery
from node.partition.jobs.reader import Wanted
from node.rpc.base import Rpc
from node.rpc.browse import PeekRpc
from node.rpc.jobs import JobRpc, ListJobsRpc, RetryJobRpc
from node.rpc.partition import IdempotentCommandRpc, RedriveStatusRpc
from node.state.commands import jobs as job_commands
from node.state.commands import redrive
from node.state.machine import QUEUE_SUBSCRIPTION
from node.state.redrive import RedriveSpec
from plait.wire.batch import read_headers
from plait.wire.errors import BadRequest, InUse, NotFound, PlaitError, Unavailable
from plait.wire.headers.dead_letters import read_deaths
from plait.wire.headers.jobs import NONCE, JobId, check_value, origin_header
from plait.wire.jobs import STATUSES, UNFINISHED, Effect, JobPage, JobReport
from plait.wire.native.fields import I63_MAX
from replication.runtime.promise import Promise, rejected

T = TypeVar("T")
POLL_MS = 10
WAIT_MS = 10_000
"""How long a retry waits for a dead letter to arrive, for another redrive to end, or for its own."""
PAGE_REQUESTS_MAX = 16
"""How many requests to partitions one page of a list may take."""
_BRIEF = Wanted()


class JobService(BrokerService):
    """`Broker.jobs`. A `JobId` has the queue's key."""

    def get(self, job: JobId, wanted: Wanted = _BRIEF, wait_ms: int = 0) -> Promise[JobReport]:
        """Describe a job, after waiting up to `wait_ms` for it to end. Rejects with NotFound."""
        if job.is_from_outbox:
            return self._search(job, wanted, wait_ms)
        return self._ask(job, wanted, wait_ms)

    def _ask(self, job: JobId, wanted: Wanted, wait_ms: int) -> Promise[JobReport]:
        request = JobRpc(job.offset, job.check, wanted, wait_ms)
        return self._resolver.retry_if_stale(lambda: self._call(job, request))

    @spawned("find job")
    async def _search(self, job: JobId, wanted: Wanted, wait_ms: int) -> JobReport:
        """Ask each partition, starting with the one in which the relay puts a job without a key."""
        partitions = len((await self._queue(job.queue)).groups)
        *others, last = [(job.offset + step) % partitions for step in range(partitions)]
        for partition in others:
            with suppress(NotFound):
                return await self._ask(job._replace(partition=partition), wanted, wait_ms).wait()
        return await self._ask(job._replace(partition=last), wanted, wait_ms).wait()

    @spawned("jobs")
    async def page(self, name: str, start: tuple[int, int], limit: int, task: str, status: str) -> JobPage:
        """List a queue's jobs from the (partition, offset) `start` on. A short page need not be the last."""
        if status and status not in STATUSES:
            raise BadRequest(f"a job's status is one of {', '.join(STATUSES)}, not {status!r:.60}")
        queue = await self._queue(name)
        partition, offset = start
        reports: list[JobReport] = []
        for _ in range(PAGE_REQUESTS_MAX):
            if partition >= len(queue.groups) or len(reports) == limit:
                break
            request = ListJobsRpc(offset, limit - len(reports), task, status)
            page = await self._rpc.call(queue.groups[partition], request).wait()
            reports += page.jobs
            partition, offset = page.after or (partition + 1, 0)
        return JobPage(reports, (partition, offset) if partition < len(queue.groups) else None)

    @spawned("cancel job")
    async def cancel(self, job: JobId) -> JobReport:
        """End a job that is not running, or tell its holder. One that has ended stays as it is."""
        report = await self.get(job).wait()
        job = job._replace(partition=report.partition)
        if report.status not in UNFINISHED:
            return report
        if report.is_moving:
            raise InUse("the message is being moved to another queue; nothing was cancelled")
        command = IdempotentCommandRpc(job_commands.cancel(report.latest_offset))
        was_discarded = await self._call(job, command).wait()
        try:
            after = await self.get(job).wait()
        except NotFound:  # only jobs are remembered
            if was_discarded:
                ended_ms = self._clock.wall_ms()
                return replace(report, status="cancelled", due_ms=0, ended_ms=ended_ms, effect="cancelled")
            if report.status == "running":
                return replace(report, is_cancelling=True, effect="notified")
            raise
        if was_discarded or after.status == "cancelled":
            return replace(after, effect="cancelled")
        if after.is_cancelling:
            return replace(after, effect="notified")
        if after.status in UNFINISHED:
            raise InUse("the message is in an open transaction, or is being moved; nothing was cancelled")
        return after

    @spawned("retry job")
    async def retry(self, job: JobId, namespace: str, may_write: Callable[[str], None]) -> JobReport:
        """Run a job again that has not succeeded, return a dead letter to its source, or end a delay.

        `may_write` gets the key of the queue or topic that the message goes to, and raises if that is refused.
        """
        report = await self._once_moved(job)
        job = job._replace(partition=report.partition)
        effect: Effect
        if report.status in ("scheduled", "retrying") and report.due_ms:
            may_write(job.queue)
            await self._call(job, IdempotentCommandRpc(job_commands.hasten(report.latest_offset))).wait()
            effect = "hastened"
        elif report.status in ("failed", "cancelled", "expired"):
            may_write(job.queue)
            await self._run_again(job._replace(offset=report.offset, check=report.check), report)
            effect = "requeued"
        elif report.status != "done" and not job.check and (source := await self._source_of(job)):
            may_write(source)
            await self._redrive_one(job, RedriveSpec(origin=source, namespace=namespace))
            return replace(report, status="waiting", effect="redriven")
        else:
            return report
        try:
            return replace(await self.get(job).wait(), effect=effect)
        except NotFound:
            if report.task:
                raise
            # A plain message may be consumed at once.
            return replace(report, status="waiting", due_ms=0, effect=effect)

    async def _once_moved(self, job: JobId) -> JobReport:
        for _ in range(WAIT_MS // POLL_MS):
            report = await self.get(job).wait()
            if not report.is_moving:
                return report
            await self._clock.sleep_ms(POLL_MS)
        raise Unavailable(f"the job has yet to reach the dead-letter queue of {job.queue}; nothing was done")

    async def _run_again(self, job: JobId, report: JobReport) -> None:
        letter = await self._dead_letter_of(job, report) if report.status != "cancelled" else None
        if letter is not None:
            await self._redrive_one(letter, RedriveSpec(target=job.queue))
        else:
            await self._call(job, RetryJobRpc(job.offset, job.check, report.latest_offset)).wait()

    async def _dead_letter_of(self, job: JobId, report: JobReport) -> JobId | None:
        """Search the queue's dead-letter queue, whose first partition gets all dead letters."""
        queue = await self._queue(job.queue)
        target = self._catalogue.topic(queue.settings.dead_letter or "")
        if target is None or target.kind != "queue":
            return None
        header, value = origin_header(job.partition, job.offset)
        query = PeekQuery("", "offset", 0, 0, 1, "", header, value, max(0, report.enqueued_ms), I63_MAX)
        leaving = None  # it may be from an earlier failure, so that its copy has run already
        while True:
            page = convert(await self._rpc.call(target.groups[0], PeekRpc(query)).wait(), PeekPage)
            for letter in page.messages:
                nonce = dict(read_headers(letter.headers)).get(NONCE)
                if check_value(letter.value, nonce, letter.timestamp_ms) != job.check:
                    continue
                if letter.state != "dead-letter":
                    return JobId(target.name, 0, letter.offset)
                leaving = JobId(target.name, 0, letter.offset)
            if page.after is None:
                return leaving
            query = query._replace(offset=page.after[1])

    async def _source_of(self, message: JobId) -> str:
        """Return the queue or topic that has dead-lettered a message into this queue, if any."""
        query = PeekQuery("", "offset", 0, message.offset, 1, "", "", None, -1, I63_MAX)
        page = convert(await self._call(message, PeekRpc(query)).wait(), PeekPage)
        for found in page.messages:
            deaths = read_deaths(read_headers(found.headers))
            if found.offset == message.offset and deaths and deaths[0].queue != message.queue:
                return deaths[0].queue
        return ""

    async def _redrive_one(self, letter: JobId, spec: RedriveSpec) -> None:
        """Return once the message has left its queue, by this redrive or in another way."""
        token = f"retry/{self._metadata.node_id}/{letter.offset}/{self._clock.monotonic_ns()}"
        spec = spec._replace(token=token, limit=1, offset=letter.offset)
        start = IdempotentCommandRpc(redrive.redrive(QUEUE_SUBSCRIPTION, spec.to_list()))
        is_started = False
        for _ in range(WAIT_MS // POLL_MS):
            if not is_started:
                try:
                    await self._call(letter, start).wait()
                    is_started = True
                except InUse:
                    pass  # a partition runs one redrive at a time
            if is_started:
                progress = await self._call(letter, RedriveStatusRpc()).wait()
                if progress["token"] != token or progress["state"] != "running":
                    await self._check_gone(letter, progress["stayed"] if progress["token"] == token else {})
                    return
            await self._clock.sleep_ms(POLL_MS)
        if is_started:
            raise InUse(f"the message waits to leave {letter.queue}, because its target is full or unavailable")
        raise InUse(f"a redrive is running in {letter.queue}; nothing was done: wait for it to finish, or stop it")

    async def _check_gone(self, letter: JobId, stayed: dict[str, int]) -> None:
        try:
            report = await self.get(letter).wait()
        except NotFound:
            return
        if not report.is_moving and report.status in UNFINISHED:
            reason = next(iter(stayed), "a consumer holds it")
            raise InUse(f"the message stays in {letter.queue}: {reason}")

    async def _queue(self, name: str) -> Topic:
        await self._metadata.read_barrier(name)
        return self._resolver.find(name, "queue")

    def _call(self, job: JobId, request: Rpc[T]) -> Promise[T]:
        try:
            group = self._resolver.raft_group(job.queue, job.partition, "queue")
        except PlaitError as error:
            return rejected(error)
        return self._rpc.call(group, request)
