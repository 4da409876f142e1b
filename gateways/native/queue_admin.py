"""What the gateway does with requests of clients and operators who act on the messages of a queue."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from node.state.redrive import ANY_NUMBER, Order
from plait.wire import Buffer, messages
from plait.wire.queue_admin import Claim, Purge, Redrive, Redrives

if TYPE_CHECKING:
    from gateways.native.session import Session


def claim(session: Session, request: Claim, _: memoryview) -> None:
    """Have a consumer take over messages of others."""
    session.consumers.claim(request)


def purge(session: Session, request: Purge, _: memoryview) -> None:
    """Remove what nobody holds."""
    name = session.namespace.full(request.name)

    def purged(records: int) -> list[Buffer]:
        return messages.ok(request.correlation, {"records": records})

    promise = session.broker.acting.purge(name, request.leased, dict(request.before), request.topic_id)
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
    promise = session.broker.acting.redrive(names.full(request.name), order)
    session.answer_later(request.correlation, promise, _redrives(session, request.correlation))


def redrives(session: Session, request: Redrives, _: memoryview) -> None:
    """Say how far a redrive is."""
    promise = session.broker.acting.redrives(session.namespace.full(request.name), request.stop)
    session.answer_later(request.correlation, promise, _redrives(session, request.correlation))


def _redrives(session: Session, correlation: int) -> Callable[[list[dict[str, Any]]], list[Buffer]]:
    names = session.namespace

    def answer(found: list[dict[str, Any]]) -> list[Buffer]:
        seen = [
            {
                **each,
                "to": names.short(each["to"]),
                "from": names.short(each["from"]),
                "waiting": {names.short(target): count for target, count in each["waiting"].items()},
                "problem": names.text(each["problem"]),
            }
            for each in found
        ]
        return messages.ok(correlation, seen)

    return answer


ACTING_HANDLERS: dict[int, Callable[[Session, Any, memoryview], None]] = {
    Claim.KIND: claim,
    Purge.KIND: purge,
    Redrive.KIND: redrive,
    Redrives.KIND: redrives,
}
"""By kind of request."""
