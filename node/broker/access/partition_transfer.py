"""A session's export and import of partitions. Only administrators may use them, and names are catalogue keys."""

from __future__ import annotations

from node.broker.access.guard import GuardedService
from node.partition.exporter import ExportedPage
from replication.runtime.promise import Promise


class SessionTransfers(GuardedService):
    def export_page(
        self, key: str, partition: int, export_id: str, offset: int, position: int
    ) -> Promise[ExportedPage]:
        self._guard.require_administrator("back up messages")
        return self._broker.transfers.export_page(key, partition, export_id, offset, position)

    def import_page(self, key: str, partition: int, page: bytes, hold: bool) -> Promise[bool]:
        self._guard.require_administrator("restore messages")
        return self._broker.transfers.import_page(key, partition, page, hold)
