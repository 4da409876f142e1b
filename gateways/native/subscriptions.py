"""Handlers for topic subscriptions: SUBSCRIBE, UNSUBSCRIBE, SEEK and POSITION."""

from __future__ import annotations

from gateways.native.session import Handler, Session
from node.broker import Position
from plait.wire import Buffer, messages, subscribing


def subscribe(session: Session, request: subscribing.Subscribe, _: memoryview) -> None:
    """Create a shared subscription unless it exists."""
    names = session.namespace

    promise = session.broker.subscriptions.subscribe(
        names.full(request.name), names.full(request.subscription), names.settings(request.settings)
    )
    session.reply(request.correlation, promise)


def unsubscribe(session: Session, request: subscribing.Unsubscribe, _: memoryview) -> None:
    """Delete a subscription."""
    names = session.namespace
    name, subscription = names.full(request.name), names.full(request.subscription)
    promise = session.broker.subscriptions.unsubscribe(name, subscription, request.shared)
    session.reply_empty(request.correlation, promise)


def seek(session: Session, request: subscribing.Seek, _: memoryview) -> None:
    """Move a subscription to another offset."""
    names = session.namespace

    def sought(positions: list[tuple[int, int]]) -> list[Buffer]:
        return messages.ok(request.correlation, [list(position) for position in positions])

    promise = session.broker.subscriptions.seek(
        names.full(request.name),
        names.full(request.subscription),
        request.shared,
        request.partition,
        request.at,
        request.at_ms if request.at_ms >= 0 else None,
    )
    session.answer_later(request.correlation, promise, sought)


def position(session: Session, request: subscribing.Position, _: memoryview) -> None:
    """Reply with a stream subscription's offsets, long-polling for the next seek. Raises LimitReached."""
    session.check_waiting("ask")
    names = session.namespace

    def told(found: Position) -> list[Buffer]:
        return messages.ok(request.correlation, found.sought, [list(each) for each in found.offsets])

    promise = session.broker.subscriptions.position(
        names.full(request.name),
        names.full(request.subscription),
        request.known,
        min(request.wait_ms, session.limits.fetch_wait_ms_max),
    )
    session.answer_later(request.correlation, promise, told, waits=True)


HANDLERS: dict[int, Handler] = {
    subscribing.SUBSCRIBE: subscribe,
    subscribing.UNSUBSCRIBE: unsubscribe,
    subscribing.SEEK: seek,
    subscribing.POSITION: position,
}
