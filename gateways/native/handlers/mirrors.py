"""The handler for MIRROR, whose payload is an operation of `plait mirror`. The broker decodes it."""

from __future__ import annotations

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from plait.wire.native import responses
from plait.wire.native.requests.mirrors import Mirror


@handles(Mirror)
def run(session: Session, request: Mirror, operation: memoryview) -> None:
    session.reply_with(
        request.correlation,
        session.broker.mirrors.run(operation),
        lambda result: responses.ok(request.correlation, payload=[result]),
    )
