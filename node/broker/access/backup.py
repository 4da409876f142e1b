"""A session's access to a backup's definitions and offsets, which only administrators have."""

from __future__ import annotations

from node.broker.access.guard import GuardedService
from node.broker.backup import Definitions, Page
from replication.runtime.promise import Promise


class SessionBackup(GuardedService):
    """Covers all namespaces, whichever the session uses."""

    def definitions(self, with_strings: bool) -> Promise[Definitions]:
        self._guard.administer("back up or restore the cluster")
        return self._broker.backup.definitions(with_strings)

    def offsets(self, coordinator: int, after: str) -> Promise[Page]:
        self._guard.require_administrator("back up the cluster")
        return self._broker.backup.offsets(coordinator, after)

    def strings(self, bucket: int, after: str) -> Promise[Page]:
        self._guard.require_administrator("back up the cluster")
        return self._broker.backup.strings(bucket, after)

    def restore(self, entry: bytes) -> Promise[None]:
        self._guard.require_administrator("restore a backup")
        return self._broker.backup.restore(entry)
