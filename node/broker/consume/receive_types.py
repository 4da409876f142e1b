"""The options and the result of a pull receive."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec import Struct

from node.dispatch.consumer import LeasedRun
from node.partition.consuming.pull_receive import LeaseTimes
from plait.wire.batch import RecordRun, positions
from replication.runtime.promise import Promise

RECEIVE_RECORDS_MAX = 500
"""Maximum records per receive request, so that their metadata fits in a frame header."""
RECEIVE_BYTES = 1 << 20
"""A receive request takes no further record once it has this many bytes."""


class ReceiveOptions(Struct):
    """Options that a gateway passes to `Receiver.receive`."""

    request_id: str
    """Unique among all clients. A retry with the same id gets the same records, while they are still leased."""
    attempt: int
    """Higher for each retry. An attempt replaces earlier ones that are still waiting."""
    max_records: int
    lease_ms: int
    """Lease duration, or 0 for the queue's default."""
    wait_ms: int
    client: str
    hold: bool = False
    """Whether the leases have no deadline. The caller must settle them all, unless its node stops first."""
    whole_groups: bool = False
    """Whether the request may lease several records of one message group."""
    mergeable: bool = False
    """Whether the request may share a lease with others. It must be counted (`COUNTED_REQUEST`), have neither
    `hold` nor `whole_groups`, never be retried or cancelled by its id, and need no access to exclusive queues.
    """
    partition: int | None = None
    """The only partition to ask. `max_records` may then be 0, to wait for records without leasing them."""
    max_bytes: int = RECEIVE_BYTES
    """With `partition`, the request takes no further record once it has this many bytes."""


class ReceivedRecords(Struct):
    """The result of a receive request."""

    topic_id: int
    runs: dict[int, list[LeasedRun]]
    """Leased records by partition. Empty if none arrived in time."""
    ready: int
    """The number of records that are left and not leased."""
    settle_until_applied: Callable[[int, str, Sequence[tuple[int, int, int]]], Promise[None]]
    """Settles records of this queue like `Attachment.settle_until_applied`."""
    times: dict[int, list[LeaseTimes]]
    """By partition, one for each of its runs."""
    available: bool = False
    """For a request with `max_records` 0, whether there are records to lease."""

    @property
    def is_isolated(self) -> bool:
        """Whether this is a suspected poison message or a last attempt, which no other record may accompany."""
        return any(leased.isolation_ms for runs in self.runs.values() for leased in runs)

    def split(self, callers: int, max_records: int) -> list[ReceivedRecords]:
        """Return an even share of at most `max_records` for each caller, in order, followed by the rest."""
        total = sum([leased.run.count for runs in self.runs.values() for leased in runs])
        each, more = divmod(min(total, callers * max_records), callers or 1)
        sizes = [*[each + 1] * more, *[each] * (callers - more), total]
        common = self.ready, self.settle_until_applied
        shares = [ReceivedRecords(self.topic_id, {}, *common, {}) for _ in sizes]
        index = 0
        for partition, runs in self.runs.items():
            for (lease_id, deliveries, run, isolation_ms), times in zip(runs, self.times[partition], strict=True):
                starts, at = positions(run.body), 0
                batch = run.base_offset, run.base_timestamp_ms, run.append_time
                while at < run.count:
                    while not sizes[index]:
                        index += 1
                    share, count = shares[index], min(sizes[index], run.count - at)
                    part = RecordRun(
                        *batch, run.first_delta + at, count, run.body[starts[at] : starts[at + count]]
                    )
                    share.runs.setdefault(partition, []).append(
                        LeasedRun(lease_id, deliveries, part, isolation_ms)
                    )
                    share.times.setdefault(partition, []).append(times)
                    sizes[index] -= count
                    at += count
        return shares

    def release(self) -> None:
        """Requeue the records without counting the delivery."""
        for partition, runs in self.runs.items():
            items = [(leased.lease_id, leased.run.first_offset, leased.run.last_offset) for leased in runs]
            self.settle_until_applied(partition, "release", items)
