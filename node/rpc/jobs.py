"""RPCs about a queue's jobs. node/partition/jobs/requests.py serves most of them."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Self, TypeVar

from msgspec import msgpack

from cluster.model.features import LEVEL_11
from node.delivery.subscription import Settled
from node.partition.actor import Partition
from node.partition.jobs.reader import Wanted
from node.partition.jobs.requests import JobRequests
from node.partition.mailbox import Submit
from node.rpc.base import PartitionRpc, rpc
from node.rpc.partition import SettleReceivedRpc
from plait.wire.jobs import JobPage, JobReport
from replication.peers.channels import Response
from replication.runtime.promise import Promise, spawn

T = TypeVar("T")
AWAIT_MS = 20_000
"""How long one request of a batch's callback waits for the batch's jobs."""


@rpc(470, since=LEVEL_11, traffic=True)
class SettleJobsRpc(SettleReceivedRpc):
    """Ack, return or reject jobs, with one encoded `Outcome` for each offset."""

    outcomes: list[bytes]

    def for_retry(self, waited_ms: int) -> Self:
        return self

    def is_conclusive(self, result: Settled) -> bool:
        return not result.lost  # as in `SettleLeasesRpc`, an earlier attempt may have settled them

    def message(self, promise: Promise[Any]) -> Submit:
        return Submit(self.command, promise, self.outcomes)

    def encode_request(self) -> Response:
        return self.ENCODING.encode_request(self)

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        return msgpack.decode(payload, type=cls)


class _JobRpc(PartitionRpc[T]):
    """Runs in a task of the partition's leader, which ends if the caller leaves."""

    def run(self, jobs: JobRequests) -> Awaitable[T]:
        raise NotImplementedError

    def serve(self, partition: Partition, promise: Promise[T]) -> None:
        if partition.failure is not None:
            promise.reject(partition.refusal())
            return
        running = spawn(partition.tasks, f"{partition.name}/jobs", self.run(partition.jobs), cancellable=True)
        running.then(promise.complete_from)
        promise.when_abandoned(running.abandon)


@rpc(471, since=LEVEL_11, read_only=True)
class JobRpc(_JobRpc[JobReport]):
    offset: int
    check: str
    wanted: Wanted
    max_wait_ms: int = 0

    def run(self, jobs: JobRequests) -> Awaitable[JobReport]:
        return jobs.report(self.offset, self.check, self.wanted, self.max_wait_ms)


@rpc(472, since=LEVEL_11, read_only=True)
class ListJobsRpc(_JobRpc[JobPage]):
    offset: int
    limit: int
    task: str
    status: str

    def run(self, jobs: JobRequests) -> Awaitable[JobPage]:
        return jobs.page(self.offset, self.limit, self.task, self.status)


@rpc(473, since=LEVEL_11, read_only=True)
class AwaitJobsRpc(_JobRpc[list[tuple[int, int]]]):
    ranges: list[tuple[int, int]]
    max_wait_ms: int = AWAIT_MS

    def run(self, jobs: JobRequests) -> Awaitable[list[tuple[int, int]]]:
        return jobs.unfinished(self.ranges, self.max_wait_ms)


@rpc(474, since=LEVEL_11)
class RetryJobRpc(_JobRpc[None]):
    offset: int
    check: str
    latest_offset: int

    def run(self, jobs: JobRequests) -> Awaitable[None]:
        return jobs.retry(self.offset, self.check, self.latest_offset)
