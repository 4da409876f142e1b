"""RPCs for clients that poll for messages, such as SQS clients and Kafka share consumers.

A lease can be settled or extended through any node. A settle command reports the records whose lease had already
ended as *lost*. A subscription's *history* remembers how recent leases ended.

`@rpc` takes the request's number on the wire and its encoding.
"""

from __future__ import annotations

from typing import Any

from node.dispatch.consumer import LeasedRun
from node.partition.consuming.pull_receive import CancelReceive, LeaseTimes, Receive, ReceiveResult
from node.rpc.base import (
    MailboxRpc,
    rpc,
)
from node.rpc.encodings import HEADER, HEADER_NO_RESULT
from plait.wire.batch import RecordRun
from replication.peers.channels import Response
from replication.runtime.promise import Promise


@rpc(110, HEADER, traffic=True)
class ReceiveRpc(MailboxRpc[ReceiveResult]):
    """Lease up to `max_records` to `owner`, which names this request. A retry gets the same records."""

    subscription: str
    owner: str
    attempt: int
    max_records: int
    max_bytes: int
    lease_ms: int
    whole_groups: bool
    max_wait_ms: int

    def message(self, promise: Promise[ReceiveResult]) -> object:
        return Receive(
            self.subscription,
            self.owner,
            self.attempt,
            self.max_records,
            self.max_bytes,
            self.lease_ms,
            self.max_wait_ms,
            promise,
            self.whole_groups,
        )

    def needs_confirmation(self, result: ReceiveResult) -> bool:
        """Confirm the leadership before reporting an empty queue, because a newer leader may have records."""
        return not (result.runs or result.available)

    @classmethod
    def encode_response(cls, result: ReceiveResult) -> Response:
        rows = [
            [
                lease_id,
                deliveries,
                isolation_ms,
                len(run.body),
                run.base_offset,
                run.base_timestamp_ms,
                run.append_time,
                run.first_delta,
                run.count,
            ]
            for lease_id, deliveries, run, isolation_ms in result.runs
        ]
        times = [list(lease_times) for lease_times in result.times]
        return [result.available, rows, result.ready, times], [leased.run.body for leased in result.runs]

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> ReceiveResult:
        available, rows, ready, times = fields
        runs = []
        at = 0
        for lease_id, deliveries, isolation_ms, length, base, base_ms, append_time, first, count in rows:
            run = RecordRun(base, base_ms, append_time, first, count, payload[at : at + length])
            runs.append(LeasedRun(lease_id, deliveries, run, isolation_ms))
            at += length
        return ReceiveResult(runs, available, ready, [LeaseTimes(*row) for row in times])


@rpc(111, HEADER_NO_RESULT)
class CancelReceiveRpc(MailboxRpc[None]):
    """End a receive request whose caller has left; see `CancelReceive`."""

    owner: str
    attempt: int

    def message(self, promise: Promise[None]) -> object:
        return CancelReceive(self.owner, self.attempt, promise)

    def needs_confirmation(self, result: None) -> bool:
        # Confirm that this node still leads. A newer leader may have granted leases that it does not know.
        return True
