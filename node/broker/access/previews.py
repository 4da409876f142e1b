"""A session's dry runs. Each needs the rights of the change itself."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from node.broker.access.guard import GuardedService
from node.broker.admin.previews import Change, Preview, summarize


class SessionPreviews(GuardedService):
    async def of_settings(self, name: str, settings: dict[str, Any]) -> Preview:
        key, settings = self._guard.key("configure", name), self._guard.names.qualify_settings(settings)
        return await self.of_changes(await self._broker.previews.of_settings(key, settings))

    async def of_cluster_settings(self, values: Mapping[str, Any], reset: Sequence[str]) -> Preview:
        self._guard.require_administrator("change cluster settings")
        return await self.of_changes(await self._broker.previews.of_cluster_settings(values, reset))

    async def of_deleting(self, namespace: str) -> Preview:
        self._guard.require_administrator("delete a namespace")
        await self._broker.hosts.check_delete(namespace)
        return await self.of_changes(
            [Change(each, each.settings, None) for each in self._broker.hosts.topics(namespace)]
        )

    async def of_changes(self, changes: Sequence[Change]) -> Preview:
        """The totals include the queues that the user may not list."""
        guard, found = self._guard, summarize(await self._broker.previews.count(changes))
        visible = [each for each in found.queues if guard.may_list(each.name)]
        return replace(found, queues=[replace(each, name=guard.names.unqualify(each.name)) for each in visible])
