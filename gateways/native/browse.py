"""Requests that look at a queue and change nothing."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from node.partition.browse import Held, Traced
from node.partition.browse_cursor import Sought
from node.rpc.browse import PeekAt, PendingAt, TraceOf
from plait.wire import Buffer, browse, messages
from replication.runtime.actor import Promise

if TYPE_CHECKING:
    from gateways.native.session import Session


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
    _answer(session, request.correlation, session.broker.look(name, request.partition, PeekAt(sought)))


def pending(session: Session, request: browse.Pending, _: memoryview) -> None:
    """Show a page of what is leased."""
    held = Held(_subscription(session, request), request.offset, request.limit, request.consumer, request.idle_ms)
    name = session.namespace.full(request.name)
    _answer(session, request.correlation, session.broker.look(name, request.partition, PendingAt(held)))


def trace(session: Session, request: browse.Trace, _: memoryview) -> None:
    """Say what has happened to a message."""
    names = session.namespace

    def told(found: dict[str, Any]) -> list[Buffer]:
        for event in found["events"]:
            if "queue" in event:
                event["queue"] = names.short(event["queue"])
        return messages.ok(request.correlation, found)

    question = TraceOf(Traced(_subscription(session, request), request.offset))
    promise = session.broker.look(names.full(request.name), request.partition, question)
    session.answer_later(request.correlation, promise, told)


def _subscription(session: Session, request: browse.Peek | browse.Pending | browse.Trace) -> str:
    """As the broker knows it; "": a queue's."""
    return session.namespace.full(request.subscription) if request.subscription else ""


def _answer(session: Session, correlation: int, promise: Promise[dict[str, Any]]) -> None:
    def told(found: dict[str, Any]) -> list[Buffer]:
        return messages.ok(correlation, found)

    session.answer_later(correlation, promise, told)


HANDLERS: dict[int, Callable[[Session, Any, memoryview], None]] = {
    browse.PEEK: peek,
    browse.PENDING: pending,
    browse.TRACE: trace,
}
"""See gateways/native/requests.py."""
