"""Handlers for a backup's definitions, offsets and strings.

The *strings* are Redis's string keys. Offsets and strings come in pages. A page's `part` (a coordinator, or a
bucket of strings) and its `after` together are the cursor for the next page.
"""

from __future__ import annotations

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from plait.wire.native import responses
from plait.wire.native.requests.backup import Backup, BackupDefinitions, BackupOffsets, BackupStrings, RestoreEntry


@handles(BackupDefinitions)
def definitions(session: Session, request: BackupDefinitions, _: memoryview) -> None:
    session.reply_with(
        request.correlation,
        session.broker.backup.definitions(request.with_strings),
        lambda definitions: responses.ok(
            request.correlation, definitions.unavailable, payload=[definitions.entries]
        ),
    )


@handles(BackupOffsets)
def offsets(session: Session, request: BackupOffsets, _: memoryview) -> None:
    session.reply_with(
        request.correlation,
        session.broker.backup.offsets(request.coordinator, request.after),
        lambda page: responses.ok(request.correlation, page.part, page.after, payload=[page.entries]),
    )


@handles(BackupStrings)
def strings(session: Session, request: BackupStrings, _: memoryview) -> None:
    session.reply_with(
        request.correlation,
        session.broker.backup.strings(request.bucket, request.after),
        lambda page: responses.ok(request.correlation, page.part, page.after, payload=[page.entries]),
    )


@handles(RestoreEntry)
def restore(session: Session, request: RestoreEntry, entry: memoryview) -> None:
    session.reply_empty(request.correlation, session.broker.backup.restore(bytes(entry)))


@handles(Backup)
def run(session: Session, request: Backup, operation: memoryview) -> None:
    session.reply_with(
        request.correlation,
        session.broker.backup.run(operation),
        lambda result: responses.ok(request.correlation, payload=[result]),
    )
