"""Handlers for pull receive: RECEIVE, CANCEL_RECEIVE and SETTLE_RECEIVED."""

from __future__ import annotations

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from node.broker import ReceivedRecords, ReceiveOptions, Settled
from plait.wire import Buffer
from plait.wire.native import responses
from plait.wire.native.requests.receive import CancelReceive, Receive, SettleReceived, received


@handles(Receive)
def receive(session: Session, request: Receive, _: memoryview) -> None:
    """Lease messages, long-polling if there are none. Raises LimitReached."""
    session.check_long_poll("receive")
    wait_ms = min(request.wait_ms, session.limits.fetch_wait_ms_max)
    options = ReceiveOptions(
        request.request_id, request.attempt, request.max_records, request.lease_ms, wait_ms, session.client
    )

    def encode(value: ReceivedRecords) -> list[Buffer]:
        session.counters.records_delivered += sum(each.run.count for runs in value.runs.values() for each in runs)
        return received(request.correlation, session.broker.cluster_id, value.topic_id, value.runs)

    promise = session.broker.receiver.receive(request.name, request.subscription, options)
    session.reply_with(request.correlation, promise, encode, long_poll=True)


@handles(CancelReceive)
def cancel(session: Session, request: CancelReceive, _: memoryview) -> None:
    promise = session.broker.receiver.cancel(request.name, request.request_id)
    session.reply_empty(request.correlation, promise)


@handles(SettleReceived)
def settle(session: Session, request: SettleReceived, _: memoryview) -> None:
    def encode(value: Settled) -> list[Buffer]:
        return responses.ok(request.correlation, value.records, [list(lost) for lost in value.lost])

    session.counters.settles += 1
    promise = session.broker.receiver.settle(
        request.name,
        request.subscription,
        (request.cluster_id, request.topic_id),
        request.partition,
        request.action,
        request.span_ms,
        request.ranges,
        request.error,
    )
    session.reply_with(request.correlation, promise, encode)
