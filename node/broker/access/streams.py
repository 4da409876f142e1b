"""A session's access to topics as Redis streams. node/rpc/streams.py documents the operations."""

from __future__ import annotations

from collections.abc import Sequence

from node.broker.access.guard import GuardedService
from node.broker.streams import Append, Page, StreamInfo, Trim, may_exhaust_ids
from node.rpc.streams import DeleteEntriesRpc, DescribeStreamRpc, ReadStreamRpc, SetStreamIdRpc, TrimStreamRpc
from replication.runtime.promise import Promise


class SessionStreams(GuardedService):
    """Removing entries or using up the IDs needs the configure permission, like deleting a topic's records."""

    def append(self, name: str, append: Append) -> Promise[int]:
        if append.trim is not None or may_exhaust_ids(append.id):
            self._guard.key("configure", name)
        return self._broker.streams.append(self._guard.key("write", name), append)

    def read(
        self, name: str, first_id: int, last_id: int, count: int, reverse: bool = False, wait_ms: int = 0
    ) -> Promise[Page]:
        def authorize(page: Page) -> Page:
            self._guard.key("read", name)  # the permission may have been revoked during the wait
            return page

        request = ReadStreamRpc(first_id, last_id, count, reverse, wait_ms)
        page = self._broker.streams.call(self._guard.key("read", name), request)
        return page.map(authorize) if wait_ms else page

    def describe(self, name: str, with_entries: bool = True) -> Promise[StreamInfo]:
        key = self._guard.key("read", name) if with_entries else self._guard.visible_key(name)
        return self._broker.streams.call(key, DescribeStreamRpc(with_entries))

    def delete(self, name: str, ids: Sequence[int]) -> Promise[int]:
        return self._broker.streams.call(self._guard.key("configure", name), DeleteEntriesRpc(ids))

    def trim(self, name: str, trim: Trim) -> Promise[int]:
        return self._broker.streams.call(self._guard.key("configure", name), TrimStreamRpc(trim))

    def set_id(self, name: str, last_id: int, entries_added: int | None, max_deleted_id: int) -> Promise[str]:
        request = SetStreamIdRpc(last_id, entries_added, max_deleted_id)
        return self._broker.streams.set_id(self._guard.key("configure", name), request)
