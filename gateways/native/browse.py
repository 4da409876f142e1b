"""Handlers for read-only queue browsing: PEEK, PENDING and TRACE."""

from __future__ import annotations

from gateways.native.session import Handler, Session
from node.broker import PeekQuery, PendingQuery, TraceQuery
from plait.wire import browse


def peek(session: Session, request: browse.Peek, _: memoryview) -> None:
    query = PeekQuery(
        request.subscription,
        request.order,
        request.priority,
        request.offset,
        request.limit,
        request.state,
        request.header,
        request.value,
        request.since_ms,
        request.until_ms,
    )
    session.reply(request.correlation, session.broker.reader.peek(request.name, request.partition, query))


def pending(session: Session, request: browse.Pending, _: memoryview) -> None:
    query = PendingQuery(
        request.subscription,
        request.offset,
        request.limit,
        request.consumer,
        request.idle_ms,
    )
    session.reply(request.correlation, session.broker.reader.pending(request.name, request.partition, query))


def trace(session: Session, request: browse.Trace, _: memoryview) -> None:
    query = TraceQuery(request.subscription, request.offset)
    promise = session.broker.reader.trace(request.name, request.partition, query)
    session.reply(request.correlation, promise)


HANDLERS: dict[int, Handler] = {
    browse.PEEK: peek,
    browse.PENDING: pending,
    browse.TRACE: trace,
}
