"""RPCs for clients that poll for messages, such as SQS clients and Kafka share consumers.

A lease can be settled or extended through any node. A settle command reports the records whose lease had already
ended as *lost*. A subscription's *history* remembers how recent leases ended.

`@rpc` takes the request's number on the wire and its encoding.
"""

from __future__ import annotations

from typing import Any

from node.delivery.history import ACKED, DISCARDED, DROPPED, REQUEUED
from node.delivery.lease_owners import SHARE_REQUEST
from node.delivery.record_state import REJECTED
from node.delivery.subscription import Settled
from node.dispatch.consumer import LeasedRun
from node.partition.consuming.pull_receive import CancelReceive, LeaseTimes, Receive, ReceiveResult
from node.partition.mailbox import Submit
from node.rpc.base import (
    LocalReplicas,
    MailboxRpc,
    post,
    rpc,
)
from node.rpc.encodings import HEADER, HEADER_NO_RESULT
from node.rpc.partition import SettleLeasesRpc
from node.state.commands import leases
from node.structures.ranges import normalize, subtract
from plait.wire.batch import RecordRun
from replication.peers.channels import Response
from replication.runtime.promise import Promise

_EVENTS = {
    leases.ack.number: (ACKED,),
    leases.extend.number: (),  # an extension does not end the lease
    leases.return_.number: (REQUEUED,),
    leases.release.number: (REQUEUED,),
    leases.reject.number: (REJECTED, DISCARDED + REJECTED),  # dead-lettered, or else discarded
}
"""Maps each settle command's number to the events that it can leave in the history.

Events are integers. The event for "discarded because it was rejected" is the sum DISCARDED + REJECTED.
"""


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


@rpc(112, HEADER, traffic=True)
class SettleReceivedRpc(SettleLeasesRpc):
    """Like `SettleLeasesRpc`, but safe to retry. These records are not reported as lost:

    - those that the history shows as settled in the same way, by an earlier attempt
    - those that were purged while a Kafka share consumer held them
    - those that retention has removed from a topic
    """

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[Any]) -> None:
        kind, subscription, items, *_ = self.command
        if kind not in _EVENTS:  # `kind` is the command's number; any other command's result is left as it is
            post(replicas, group, Submit(self.command, promise=promise), promise)
            return

        def on_result(done: Promise[Settled]) -> None:
            """Remove from the lost leases those that an earlier attempt has settled, or whose records are gone."""
            partition = replicas.partition_of(group)
            shared = partition.state.shared.get(subscription) if partition is not None else None
            if done.value is None or not done.value.lost:  # the command failed, or no lease was lost
                promise.complete_from(done)
                return
            if partition is None or shared is None:  # deleted meanwhile, so there is no history to check
                promise.complete_from(done)
                return
            lease_ids = {lease_id for lease_id, *_ in items}
            # The three cases of the class's docstring, in order. `without_trimmed` handles the last.
            gone = shared.history.ranges_of(_EVENTS[kind], lease_ids)
            gone += shared.history.ranges_of((DROPPED,), lease_ids, SHARE_REQUEST)  # purged from a share consumer
            settled = done.value._replace(lost=subtract(done.value.lost, normalize(gone)))
            promise.resolve(leases.without_trimmed(partition.state, subscription, settled))

        message = Submit(self.command)
        message.promise.then(on_result)
        post(replicas, group, message, message.promise)
