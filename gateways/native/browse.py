"""Requests that look at a queue and change nothing."""

from __future__ import annotations

from gateways.native.session import Handler, Session
from node.broker import Held, Sought, Traced
from plait.wire import browse


def peek(session: Session, request: browse.Peek, _: memoryview) -> None:
    """Show a page of messages."""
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
    """Show a page of what is leased."""
    held = Held(_subscription(session, request), request.offset, request.limit, request.consumer, request.idle_ms)
    name = session.namespace.full(request.name)
    session.reply(request.correlation, session.broker.reader.pending(name, request.partition, held))


def trace(session: Session, request: browse.Trace, _: memoryview) -> None:
    """Say what has happened to a message."""
    names = session.namespace

    query = Traced(_subscription(session, request), request.offset)
    promise = session.broker.reader.trace(names.full(request.name), request.partition, query)
    session.reply(request.correlation, promise)


def _subscription(session: Session, request: browse.Peek | browse.Pending | browse.Trace) -> str:
    """As the broker knows it; "": a queue's."""
    return session.namespace.full(request.subscription) if request.subscription else ""


HANDLERS: dict[int, Handler] = {
    browse.PEEK: peek,
    browse.PENDING: pending,
    browse.TRACE: trace,
}
"""See gateways/native/requests.py."""
