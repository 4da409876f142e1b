"""Handlers for a backup's definitions, offsets and strings."""

from __future__ import annotations

from gateways.native.session import Handler, Session
from plait.wire import messages
from plait.wire.backup import BackupDefinitions, BackupOffsets, BackupStrings, RestoreEntry


def definitions(session: Session, request: BackupDefinitions, _: memoryview) -> None:
    session.reply_with(
        request.correlation,
        session.broker.backup.definitions(request.with_strings),
        lambda found: messages.ok(request.correlation, found.unavailable, payload=[found.entries]),
    )


def offsets(session: Session, request: BackupOffsets, _: memoryview) -> None:
    session.reply_with(
        request.correlation,
        session.broker.backup.offsets(request.coordinator, request.after),
        lambda page: messages.ok(request.correlation, page.part, page.after, payload=[page.entries]),
    )


def strings(session: Session, request: BackupStrings, _: memoryview) -> None:
    session.reply_with(
        request.correlation,
        session.broker.backup.strings(request.bucket, request.after),
        lambda page: messages.ok(request.correlation, page.part, page.after, payload=[page.entries]),
    )


def restore(session: Session, request: RestoreEntry, entry: memoryview) -> None:
    session.reply_empty(request.correlation, session.broker.backup.restore(bytes(entry)))


HANDLERS: dict[int, Handler] = {
    BackupDefinitions.KIND: definitions,
    BackupOffsets.KIND: offsets,
    BackupStrings.KIND: strings,
    RestoreEntry.KIND: restore,
}
