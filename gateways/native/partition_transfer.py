"""Handlers for backup and restore of partitions: EXPORT_PAGE and IMPORT_PAGE."""

from __future__ import annotations

from gateways.native.session import Handler, Session
from plait.wire import messages
from plait.wire.partition_transfer import ExportPage, ImportPage


def export_page(session: Session, request: ExportPage, _: memoryview) -> None:
    promise = session.broker.transfers.export_page(
        request.name, request.partition, request.export_id, request.offset, request.position
    )
    session.reply_with(
        request.correlation,
        promise,
        lambda page: messages.ok(request.correlation, *page[:-1], payload=[page.data]),
    )


def import_page(session: Session, request: ImportPage, page: memoryview) -> None:
    promise = session.broker.transfers.import_page(request.name, request.partition, bytes(page), request.hold)
    session.reply_with(request.correlation, promise, lambda is_done: messages.ok(request.correlation, is_done))


HANDLERS: dict[int, Handler] = {ExportPage.KIND: export_page, ImportPage.KIND: import_page}
