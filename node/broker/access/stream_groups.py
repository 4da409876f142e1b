"""A session's access to the consumer groups of streams, which needs read permission on the stream."""

from __future__ import annotations

from node.broker.access.guard import GuardedService
from node.broker.stream_groups import GroupsInfo, StreamGroupHandle


class SessionStreamGroups(GuardedService):
    def open(self, name: str, group: bytes) -> StreamGroupHandle:
        """Each request of the handle checks the permission."""
        return self._broker.stream_groups.open(lambda: self._guard.key("read", name), group)

    async def describe(self, name: str) -> GroupsInfo:
        return await self._broker.stream_groups.describe(self._guard.key("read", name))
