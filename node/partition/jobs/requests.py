"""Serves the requests about one partition's jobs. Each runs in a task, and confirms the leadership first."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Protocol

import trio

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings
from node.dispatch.dispatcher import Dispatcher
from node.partition.context import PartitionContext
from node.partition.jobs import status
from node.partition.jobs.reader import JobReader, Wanted
from node.partition.jobs.waiters import JobWaiters
from node.partition.mailbox import Published, Submit
from node.partition.publish import RESTORE_RETRY_MS, Publish
from node.records.cache import RecordCache
from node.state.commands import lease_expiry
from node.state.dead_letter_outbox import kept_headers
from node.state.machine import PartitionState
from node.structures.ranges import Range
from plait.wire.batch import BatchBuilder, Record, read_header
from plait.wire.errors import NotFound, Overloaded
from plait.wire.headers.jobs import with_origin
from plait.wire.jobs import UNFINISHED, JobPage, JobReport
from replication.runtime.environment import NS_PER_MS
from replication.runtime.pacing import Pacer
from replication.runtime.promise import Promise
from replication.runtime.task_pool import acquire
from replication.storage.log import GroupLog

CACHE_MS = 1_000
LOOKUPS_PER_ROUND = 16


class JobReplica(Protocol):
    """The parts of `Partition` that `JobRequests` uses."""

    name: str
    number: int
    topic: Topic
    state: PartitionState
    log: GroupLog
    dispatcher: Dispatcher

    def read_index(self) -> Promise[int]: ...
    def log_time_ms(self, now_ns: int) -> int: ...
    def post_or_reject(self, message: Submit | Publish) -> None: ...


class JobRequests:
    def __init__(self, replica: JobReplica, context: PartitionContext) -> None:
        self.waiters = JobWaiters()
        self._replica = replica
        self._context = context
        self._retries: dict[int, Promise[Published]] = {}  # the uncommitted copies, by the offset that they copy
        self._turn = trio.Lock()
        self._pacer = Pacer(context.clock, LOOKUPS_PER_ROUND)
        """Pauses with the lock, so that a burst of lookups lets the node's other work run between them."""
        self._recent: JobReader | None = None

    async def report(self, offset: int, check: str, wanted: Wanted, wait_ms: int) -> JobReport:
        """Describe a job, after waiting up to `wait_ms` for it to end. Raises NotFound."""
        deadline_ns = self._now_ns() + wait_ms * NS_PER_MS
        await self._confirm()
        while True:
            await acquire(self._turn)
            try:
                await self._pacer.admit()
                report = await self._recent_reader().report(offset, check, wanted)
            finally:
                self._turn.release()
            if report is None:
                raise NotFound(
                    f"there is no such job or message in {self._replica.name}: the id is wrong, or the job has "
                    "been forgotten after the queue's keep_jobs_ms or keep_jobs_bytes"
                )
            if report.status not in UNFINISHED or self._now_ns() >= deadline_ns:
                return report
            if not await self._wait_for_end(report.latest_offset, deadline_ns):
                await self._confirm()

    async def page(self, offset: int, limit: int, task: str, wanted_status: str) -> JobPage:
        await self._confirm()
        return await self._reader().page(offset, limit, task, wanted_status)

    async def unfinished(self, ranges: Sequence[Range], wait_ms: int) -> list[Range]:
        """Return the jobs in `ranges` that are unfinished now, after waiting up to `wait_ms` for them to end."""
        deadline_ns = self._now_ns() + wait_ms * NS_PER_MS
        await self._confirm()
        found = status.unfinished_within(self._replica.state, ranges)
        left = list(found)
        while left and (jobs := self._replica.state.jobs) is not None:
            unfinished = jobs.unfinished.within(*left[-1])
            if not unfinished:
                left.pop()
                continue
            _, newest = unfinished[-1]  # it is likely to end last
            if not await self._wait_for_end(newest, deadline_ns):
                break
        return found

    async def retry(self, offset: int, check: str, latest_offset: int) -> None:
        """Publish a copy of the ended job at `latest_offset`, unless that has been done since it was looked up."""
        await self._confirm()
        state = self._replica.state
        copies = status.copies_of(state, offset)
        found = await self._reader().find(offset, check)
        pending = self._retries.get(latest_offset)
        if pending is None:
            is_unchanged = copies == status.copies_of(state, offset)
            if found is None or found.offset != latest_offset or not is_unchanged:
                return
            pending = self._retries[latest_offset] = self._publish_copy(found.record)
            pending.then(partial(self._forget_retry, latest_offset))
        own: Promise[Published] = Promise()  # a caller that leaves must not cancel the others' copy
        pending.then(own.complete_from)
        await own.wait()

    def _forget_retry(self, offset: int, _: Promise[Published]) -> None:
        del self._retries[offset]

    def _publish_copy(self, record: Record) -> Promise[Published]:
        replica = self._replica
        builder = BatchBuilder()
        headers = with_origin(kept_headers(record), replica.number, record.offset)
        builder.append(record.value, record.key, headers, record.timestamp_ms)
        batch = builder.build()
        publish = Publish(batch, read_header(batch), client="retry", placed_for=len(replica.topic.groups))
        replica.post_or_reject(publish)
        return publish.promise

    async def _wait_for_end(self, offset: int, deadline_ns: int) -> bool:
        """Return whether the record at `offset` has ended. False may also mean that the leadership has."""
        jobs = self._replica.state.jobs
        with trio.move_on_after(max(0, deadline_ns - self._now_ns()) / (1_000 * NS_PER_MS)):
            if jobs is not None and offset in jobs.unfinished:
                await self.waiters.wait(jobs, offset)
            elif status.delivery_state(self._replica.state, offset) is not None and not self._ending(offset):
                await trio.Event().wait()  # the end of a plain message is not recorded
        return jobs is not None and offset not in jobs.unfinished and self._ending(offset)

    def _ending(self, offset: int) -> bool:
        return status.ending_of(self._replica.state, offset, since_ms=0) is not None

    async def _confirm(self) -> None:
        replica = self._replica
        if replica.dispatcher.soft:  # any command writes the leases that only the leader knows to the log
            flush = Submit(lease_expiry.due())
            replica.post_or_reject(flush)
            await flush.promise.wait()
        await replica.read_index().wait()
        if replica.state.imported.is_active or replica.topic.is_loading:
            raise Overloaded(
                f"{replica.name} is being restored from a backup; try again",
                reason="restore",
                retry_after_ms=RESTORE_RETRY_MS,
            )

    def _recent_reader(self) -> JobReader:
        """Share decoded batches for a moment, because jobs that were enqueued together are looked up together."""
        if self._recent is None:
            self._recent = self._reader()
            self._context.tasks.spawn(f"{self._replica.name}/job cache", self._drop_recent_reader)
        return self._recent

    async def _drop_recent_reader(self) -> None:
        await self._context.clock.sleep_ms(CACHE_MS)
        self._recent = None

    def _reader(self) -> JobReader:
        replica = self._replica
        cache = RecordCache(replica.log, self._context.tasks)
        return JobReader(replica.state, cache, replica.number, self._kept_since_ms)

    def _kept_since_ms(self) -> int:
        settings = self._replica.topic.settings
        assert isinstance(settings, QueueSettings), "only a queue has jobs"
        return self._replica.log_time_ms(self._now_ns()) - settings.keep_jobs_ms

    def _now_ns(self) -> int:
        return self._context.clock.monotonic_ns()
