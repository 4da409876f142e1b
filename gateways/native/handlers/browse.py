"""Handlers for read-only queue browsing: PEEK, PENDING and TRACE."""

from __future__ import annotations

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from node.broker import PeekQuery, PendingQuery, TraceQuery
from plait.wire.native.requests import browse


@handles(browse.Peek)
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


@handles(browse.Pending)
def pending(session: Session, request: browse.Pending, _: memoryview) -> None:
    query = PendingQuery(
        request.subscription,
        request.offset,
        request.limit,
        request.consumer,
        request.idle_ms,
    )
    session.reply(request.correlation, session.broker.reader.pending(request.name, request.partition, query))


@handles(browse.Trace)
def trace(session: Session, request: browse.Trace, _: memoryview) -> None:
    query = TraceQuery(request.subscription, request.offset)
    promise = session.broker.reader.trace(request.name, request.partition, query)
    session.reply(request.correlation, promise)
