"""Handlers for topic subscriptions: SUBSCRIBE, CHANGE_SUBSCRIPTION, UNSUBSCRIBE, SEEK and POSITION."""

from __future__ import annotations

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from node.broker import Position
from plait.wire import Buffer, responses, subscribing


@handles(subscribing.Subscribe)
def subscribe(session: Session, request: subscribing.Subscribe, _: memoryview) -> None:
    """Create a shared subscription unless it exists."""
    promise = session.broker.subscriptions.subscribe(request.name, request.subscription, request.settings)
    session.reply(request.correlation, promise)


@handles(subscribing.ChangeSubscription)
def change(session: Session, request: subscribing.ChangeSubscription, _: memoryview) -> None:
    promise = session.broker.subscriptions.change(request.name, request.subscription, request.settings)
    session.reply(request.correlation, promise)


@handles(subscribing.Unsubscribe)
def unsubscribe(session: Session, request: subscribing.Unsubscribe, _: memoryview) -> None:
    promise = session.broker.subscriptions.unsubscribe(request.name, request.subscription, request.shared)
    session.reply_empty(request.correlation, promise)


@handles(subscribing.Seek)
def seek(session: Session, request: subscribing.Seek, _: memoryview) -> None:
    def encode(positions: list[tuple[int, int]]) -> list[Buffer]:
        return responses.ok(request.correlation, [list(position) for position in positions])

    promise = session.broker.subscriptions.seek(
        request.name,
        request.subscription,
        request.shared,
        request.partition,
        request.at,
        request.at_ms if request.at_ms >= 0 else None,
    )
    session.reply_with(request.correlation, promise, encode)


@handles(subscribing.Position)
def position(session: Session, request: subscribing.Position, _: memoryview) -> None:
    """Reply with a subscription's committed offsets, optionally waiting for a seek first. Raises LimitReached."""
    session.check_long_poll("ask")

    def encode(found: Position) -> list[Buffer]:
        return responses.ok(request.correlation, found.seek_epoch, [list(each) for each in found.offsets])

    promise = session.broker.subscriptions.position(
        request.name,
        request.subscription,
        request.known,
        min(request.wait_ms, session.limits.fetch_wait_ms_max),
    )
    session.reply_with(request.correlation, promise, encode, long_poll=True)
