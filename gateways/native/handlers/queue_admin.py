"""Handlers for queue administration: the requests of plait/wire/native/requests/queue_admin.py."""

from __future__ import annotations

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from node.broker import NO_LIMIT, RedriveSpec
from node.broker.overview.pages import page_of
from plait.wire import Buffer
from plait.wire.native import responses
from plait.wire.native.requests.queue_admin import (
    ChangeIf,
    Claim,
    Consumers,
    Diagnose,
    NameClient,
    Overview,
    Purge,
    Redrive,
    Redrives,
)
from replication.runtime.promise import resolved


@handles(Claim)
def claim(session: Session, request: Claim, _: memoryview) -> None:
    session.consumers.claim(request)


@handles(Purge)
def purge(session: Session, request: Purge, _: memoryview) -> None:

    def purged(records: int) -> list[Buffer]:
        return responses.ok(request.correlation, {"records": records})

    promise = session.broker.queues.purge(request.name, request.leased, dict(request.before), request.topic_id)
    session.reply_with(request.correlation, promise, purged)


@handles(Redrive)
def redrive(session: Session, request: Redrive, _: memoryview) -> None:
    """Start moving dead letters back to their source queues or a given target, within the client's namespace."""
    limit = request.limit or NO_LIMIT
    spec = RedriveSpec(
        request.token, request.target, request.origin, limit=limit, subscription=request.subscription
    )
    promise = session.broker.queues.redrive(request.name, spec)
    session.reply(request.correlation, promise)


@handles(Redrives)
def redrives(session: Session, request: Redrives, _: memoryview) -> None:
    """Report the progress of a redrive, optionally stopping it first."""
    promise = session.broker.queues.redrives(request.name, request.stop)
    session.reply(request.correlation, promise)


@handles(Diagnose)
def diagnose(session: Session, request: Diagnose, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.overview.diagnose(request.name))


@handles(Overview)
def overview(session: Session, request: Overview, _: memoryview) -> None:
    page = session.broker.overview.get().map(lambda found: page_of(found, request.kind, request.offset))
    session.reply(request.correlation, page)


@handles(ChangeIf)
def change_if(session: Session, request: ChangeIf, _: memoryview) -> None:
    promise = session.broker.admin.change(request.name, request.settings, (request.topic_id, request.attributes))
    session.reply(request.correlation, promise)


@handles(NameClient)
def name_client(session: Session, request: NameClient, _: memoryview) -> None:
    session.client_name = request.client
    session.reply_empty(request.correlation, resolved(None))


@handles(Consumers)
def consumers(session: Session, request: Consumers, _: memoryview) -> None:
    session.reply_list(request.correlation, session.broker.overview.consumers(request.name, request.subscription))
