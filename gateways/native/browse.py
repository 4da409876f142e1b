"""Handlers for read-only queue browsing: PEEK, PENDING and TRACE."""

from __future__ import annotations

from gateways.native.session import Handler, Session
from node.broker import Held, Sought, Traced
from plait.wire import browse


def peek(session: Session, request: browse.Peek, _: memoryview) -> None:
    """Reply with a page of messages."""
    sought = Sought(
        _subscription(session, request),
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
    name = session.namespace.full(request.name)
    session.reply(request.correlation, session.broker.reader.peek(name, request.partition, sought))


def pending(session: Session, request: browse.Pending, _: memoryview) -> None:
    """Reply with a page of leased ranges."""
    held = Held(_subscription(session, request), request.offset, request.limit, request.consumer, request.idle_ms)
    name = session.namespace.full(request.name)
    session.reply(request.correlation, session.broker.reader.pending(name, request.partition, held))


def trace(session: Session, request: browse.Trace, _: memoryview) -> None:
    """Reply with the delivery history of a message."""
    names = session.namespace

    query = Traced(_subscription(session, request), request.offset)
    promise = session.broker.reader.trace(names.full(request.name), request.partition, query)
    session.reply(request.correlation, promise)


def _subscription(session: Session, request: browse.Peek | browse.Pending | browse.Trace) -> str:
    """Return the qualified subscription name, or "" for a queue."""
    return session.namespace.full(request.subscription) if request.subscription else ""


HANDLERS: dict[int, Handler] = {
    browse.PEEK: peek,
    browse.PENDING: pending,
    browse.TRACE: trace,
}
