"""The handler of BACKUP, which carries every operation of a backup or restore."""

from __future__ import annotations

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from plait.wire.native import responses
from plait.wire.native.requests.backup import Backup


@handles(Backup)
def run(session: Session, request: Backup, operation: memoryview) -> None:
    session.reply_with(
        request.correlation,
        session.broker.backup.run(operation),
        lambda result: responses.ok(request.correlation, payload=[result]),
    )
