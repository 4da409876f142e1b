"""Generates the log of a queue that may also have jobs."""

from __future__ import annotations

from cluster.model.features import FEATURES, LEVEL_11
from node.delivery.attributes import RecordAttributes
from node.delivery.record_state import DeliveryRules
from node.records import entries
from node.records.job_options import HELD_UNTIL_MS, ORDINARY_JOB, JobOptions
from node.state.commands import dead_letters, jobs, leases, queues, redrive
from node.state.jobs.tracker import JobTracker
from node.state.redrive import RedriveSpec
from plait.wire.batch.builder import BatchBuilder
from plait.wire.batch.header import assigned
from replication.machine.interface import Proposal
from tests.snapshots.logs.generator import step
from tests.snapshots.logs.queues import QueueLog

JOB_SHARES = (0.8, 1, 0, 0.5)
"""By seed, the share of batches that have jobs."""
ENDED_LEASE_ID = 7


def outcome_value(lease_id: int, offset: int) -> bytes:
    return b"outcome of %d under lease %d" % (offset, lease_id)


class JobLog(QueueLog):
    def __init__(self, state, seed: int, level: int = FEATURES) -> None:
        super().__init__(state, seed, level)
        self._job_share = JOB_SHARES[seed % len(JOB_SHARES)] if level >= LEVEL_11 else 0

    def tracker(self) -> JobTracker:
        self.require(self.state.jobs is not None)
        return self.state.jobs

    def attributes(self, count: int) -> list[RecordAttributes]:
        attributes = super().attributes(count)
        if not self.chance(self._job_share):
            return attributes
        if self.chance():
            return [RecordAttributes(0, count - 1, job=ORDINARY_JOB)]
        return [attrs._replace(job=ORDINARY_JOB) for attrs in attributes]

    @step(8)
    def publish_jobs_with_options(self):
        self.require(self._job_share)
        count = self.number(1, 3)
        return self.batch(count, attributes=[self._job_with_options(index) for index in range(count)])

    def _job_with_options(self, index: int) -> RecordAttributes:
        options = self.pick(
            JobOptions(unique=f"\0key-{self.number(1, 4)}"),
            JobOptions(after=b"0:1-2@parts"),
            JobOptions(origin=self.number(0, 3)),
        )
        deliver_at_ms = HELD_UNTIL_MS if options.after else self.pick(0, 0, self.now_ms + 100)
        return RecordAttributes(index, index, deliver_at_ms=deliver_at_ms, job=options.encode())

    @step(14)
    def settle_jobs(self):
        self.require(self._job_share)
        _, items = self.leased()
        if self.chance(0.2):  # an earlier attempt at the same jobs ends at the same time
            _, first, last = items[0]
            items.append([ENDED_LEASE_ID, first, last])
        return self._settle_with_outcomes(items)

    def _settle_with_outcomes(self, items: list[list[int]]):
        base_offset = self.state.next_offset
        values = []
        pointers = []
        for lease_id, first, last in items:
            pointers.append([lease_id, first, last, base_offset + len(values)])
            values += [outcome_value(lease_id, offset) for offset in range(first, last + 1)]
        builder = BatchBuilder(self.now_ms)
        for value in values:
            builder.append(value)
        parts = assigned(builder.build(), base_offset, 0)
        payload = entries.encode_batch(self.now_ms, (0, 0), parts, (), b"", entries.HAS_OUTCOMES, b"")
        yield Proposal(entries.KIND_BATCH, base_offset, len(values), payload)
        if self.chance(0.9):  # the leader may fail between the two entries
            action = self.pick("ack", "ack", "return", "reject")
            yield jobs.settle_jobs("", items, action, self.pick(0, 100), self.pick("", "failed"), pointers)

    @step(3)
    def report_progress(self):
        self.require(self._job_share)
        _, items = self.leased()
        return jobs.report_progress("", items, str(self.number(0, 100)))

    @step(5)
    def cancel_or_hasten(self):
        self.require(self._job_share)
        offset = self.number(self.state.start_offset, self.state.next_offset)
        return self.pick(jobs.cancel(offset), jobs.hasten(offset))

    @step(3)
    def cancel_leased(self):
        self.require(self._job_share)
        _, ((_, offset, _), *_) = self.leased()
        return jobs.cancel(offset)

    @step(3)
    def release_callback(self):
        return jobs.release_held(self.one_of(self.tracker().held))

    @step(3)
    def forget_jobs(self):
        size_bytes = self.tracker().ledger.size_bytes
        return jobs.forget_jobs(self.now_ms - self.pick(0, 1_000, 100_000), size_bytes + self.pick(-1, 0, 0))

    @step()
    def redrive_one(self):
        self.require(self._job_share)
        offset, _ = self.stored_span()
        return redrive.redrive("", RedriveSpec(f"retry-{self.number(1, 99)}", limit=1, offset=offset).to_list())

    @step(2)
    def exhaust_and_requeue(self):
        """The queue loses its dead-letter queue before jobs that have had their last attempt can move there."""
        self.require(self._job_share)
        _, items = self.leased()
        return self._exhaust_and_requeue(items)

    def _exhaust_and_requeue(self, items: list[list[int]]):
        rules = self.state.shared[""].rules
        yield queues.configure("", DeliveryRules(max_deliveries=1, dead_letters=True).encoded())
        yield leases.return_("", items, 0)
        yield queues.configure("", rules.encoded())
        if self.chance(0.7):
            yield dead_letters.set_target("", self.number(1, 99), True)
