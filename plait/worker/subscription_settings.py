"""Applies the settings in a worker's code to a shared subscription, by the rule in deploy.py."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from plait.client.client import Client
from plait.client.destination import Description
from plait.client.reconcile import Plan, reconcile, remembered_in
from plait.client.topics.topic import Topic
from plait.wire.worker_settings import SUBSCRIPTION_PREFIX, declared_by_worker
from plait.worker.deploy import changes_in_code


class SubscriptionCode(NamedTuple):
    subscription: str
    code: Mapping[str, Any]

    async def apply(
        self, client: Client, topic: Topic, found: Description, settings: Mapping[str, Any], *, is_start: bool
    ) -> Mapping[str, Any]:
        """Return the subscription's settings afterwards. Raises PlaitError if the broker refuses them."""
        last = declared_by_worker(remembered_in(found), SUBSCRIPTION_PREFIX + self.subscription) or {}
        code = self.code if is_start else last  # a newer deploy may have replaced a running worker's code
        current = {name: settings.get(name) for name in (*code, *last)}
        if changes := changes_in_code(code, last, current):
            settings = (await topic.change_subscription(self.subscription, **changes))["settings"]
        if code != last:
            await reconcile(client, found, self._plan_remembering)
        return settings

    def _plan_remembering(self, found: Description, _: Collection[str]) -> Plan:
        """A subscription has no attributes, so its topic remembers the declaration."""
        remembered = remembered_in(found)
        attribute = SUBSCRIPTION_PREFIX + self.subscription
        remembered.pop(attribute, None)
        if self.code:
            remembered[attribute] = json.dumps(self.code, sort_keys=True)
        return Plan({}, remembered)
