"""Handlers for topic subscriptions: SUBSCRIBE, CHANGE_SUBSCRIPTION, UNSUBSCRIBE, SEEK and POSITION."""

from __future__ import annotations

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from node.broker import Position
from plait.wire import Buffer
from plait.wire.native import responses
from plait.wire.native.requests import subscriptions


@handles(subscriptions.Subscribe)
def subscribe(session: Session, request: subscriptions.Subscribe, _: memoryview) -> None:
    """Create a shared subscription unless it exists."""
    promise = session.broker.subscriptions.subscribe(request.name, request.subscription, request.settings)
    # Remember which settings this client relies on, so that `plait apply` does not change them by surprise.
    session.broker.note_declaration(request.name, request.subscription, request.settings, promise)
    session.reply(request.correlation, promise)


@handles(subscriptions.ChangeSubscription)
def change(session: Session, request: subscriptions.ChangeSubscription, _: memoryview) -> None:
    promise = session.broker.subscriptions.change(request.name, request.subscription, request.settings)
    session.reply(request.correlation, promise)


@handles(subscriptions.Unsubscribe)
def unsubscribe(session: Session, request: subscriptions.Unsubscribe, _: memoryview) -> None:
    promise = session.broker.subscriptions.unsubscribe(request.name, request.subscription, request.shared)
    session.reply_empty(request.correlation, promise)


@handles(subscriptions.Seek)
def seek(session: Session, request: subscriptions.Seek, _: memoryview) -> None:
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


@handles(subscriptions.Position)
def position(session: Session, request: subscriptions.Position, _: memoryview) -> None:
    """Reply with a subscription's committed offsets, optionally waiting for a seek first. Raises LimitReached."""
    session.check_long_poll("ask")

    def encode(position: Position) -> list[Buffer]:
        # A negative offset is a start position that is not resolved yet, which a client must ask for.
        offsets = [
            [number, offset] for number, offset in position.offsets if offset >= 0 or session.accepts_pending
        ]
        return responses.ok(request.correlation, position.seek_epoch, offsets)

    promise = session.broker.subscriptions.position(
        request.name,
        request.subscription,
        request.known,  # the seek that the client knows of; the long poll waits for a newer one
        min(request.wait_ms, session.limits.fetch_wait_ms_max),
    )
    session.reply_with(request.correlation, promise, encode, long_poll=True)
