"""A session's dry runs. Each needs the rights of the change itself."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from node.broker.access.guard import Guard, GuardedService
from node.broker.access.topics import SessionQueues, SessionSubscriptions
from node.broker.admin.losses import Loss, PurgeLoss
from node.broker.admin.previews import Change, Preview, summarize
from node.broker.facade import Broker
from plait.wire.errors import NotFound


class SessionPreviews(GuardedService):
    def __init__(self, broker: Broker, guard: Guard) -> None:
        super().__init__(broker, guard)
        self._queues = SessionQueues(broker, guard)
        self._subscriptions = SessionSubscriptions(broker, guard)

    async def of_settings(self, name: str, settings: dict[str, Any]) -> Preview:
        key = self._guard.key("configure", name)
        settings = self._guard.names.qualify_settings(settings)
        return await self.of_changes(await self._broker.previews.of_settings(key, settings))

    async def of_cluster_settings(self, values: Mapping[str, Any], reset: Sequence[str]) -> Preview:
        self._guard.require_administrator("change cluster settings")
        return await self.of_changes(await self._broker.previews.of_cluster_settings(values, reset))

    async def of_deleting(self, namespace: str) -> Preview:
        self._guard.require_administrator("delete a namespace")
        await self._broker.vhosts.check_delete(namespace)
        return await self.of_changes(
            [Change(topic, old=topic.settings, new=None) for topic in self._broker.vhosts.topics(namespace)]
        )

    async def of_purge(self, name: str, leased: bool) -> PurgeLoss:
        return await self._broker.losses.of_purge(self._queues.purge_key(name), leased)

    async def of_subscription(self, topic: str, name: str, kind: str, *, deletes: bool) -> Loss:
        """Preview a deletion, or else a purge. `kind` is "shared" or "stream"."""
        subscriptions = self._subscriptions
        key, own_key = (
            subscriptions.configure_keys(topic, name, "delete")
            if deletes
            else subscriptions.read_keys(topic, name)
        )
        for info in await self._broker.admin.subscriptions(key, available=True).wait():
            if (info.subscription, info.kind) == (own_key, kind):
                return await self._broker.losses.of_subscription(key, own_key, info, deletes=deletes)
        raise NotFound(f"{key} has no {kind} subscription {own_key!r:.300}")

    def may_list(self, key: str) -> bool:
        return self._guard.names.has(key) and self._guard.may_list(key)

    async def of_changes(self, changes: Sequence[Change]) -> Preview:
        """Count the affected messages. Queues that the user may not list get no row, but count in the totals."""
        guard = self._guard
        preview = summarize(await self._broker.previews.count(changes))
        visible = [effect for effect in preview.queues if guard.may_list(effect.name)]
        return replace(
            preview, queues=[replace(effect, name=guard.names.unqualify(effect.name)) for effect in visible]
        )
