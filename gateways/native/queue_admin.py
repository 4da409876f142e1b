"""What the gateway does with requests of clients and operators who act on the messages of a queue."""

from __future__ import annotations

from gateways.native.session import Handler, Session
from node.broker import ANY_NUMBER, Order
from plait.wire import Buffer, messages
from plait.wire.queue_admin import Claim, Purge, Redrive, Redrives


def claim(session: Session, request: Claim, _: memoryview) -> None:
    """Have a consumer take over messages of others."""
    session.consumers.claim(request)


def purge(session: Session, request: Purge, _: memoryview) -> None:
    """Remove what nobody holds."""
    name = session.namespace.full(request.name)

    def purged(records: int) -> list[Buffer]:
        return messages.ok(request.correlation, {"records": records})

    promise = session.broker.queues.purge(name, request.leased, dict(request.before), request.topic_id)
    session.answer_later(request.correlation, promise, purged)


def redrive(session: Session, request: Redrive, _: memoryview) -> None:
    """Have dead letters go back; never to another namespace, whatever they say."""
    names = session.namespace
    order = Order(
        request.token,
        names.full(request.target) if request.target else "",
        names.full(request.origin) if request.origin else "",
        names.prefix,
        request.limit or ANY_NUMBER,
    )
    promise = session.broker.queues.redrive(names.full(request.name), order)
    session.reply(request.correlation, promise)


def redrives(session: Session, request: Redrives, _: memoryview) -> None:
    """Say how far a redrive is."""
    promise = session.broker.queues.redrives(session.namespace.full(request.name), request.stop)
    session.reply(request.correlation, promise)


ACTING_HANDLERS: dict[int, Handler] = {
    Claim.KIND: claim,
    Purge.KIND: purge,
    Redrive.KIND: redrive,
    Redrives.KIND: redrives,
}
"""By kind of request."""
