"""Delays the automatic deletion of a queue or subscription until its dead letters have been moved.

Deletion is refused, for the caller to retry, while any partition has pending dead letters, could still produce
some, or does not respond. An explicit delete does not wait, and discards pending dead letters.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cluster.catalogue.topics import Topic
from cluster.model.commands import Command, DeleteTopic
from cluster.model.subscription_commands import Vanish
from node.metadata.service import Metadata
from node.routing.rpc_client import Routes
from node.rpc.partition import Describe
from node.state.machine import QUEUE_SUBSCRIPTION
from plait.wire.errors import PlaitError, Unavailable
from replication.runtime.actor import Promise
from replication.runtime.environment import Tasks


class LastLetters:
    """Asks partition leaders whether dead letters are pending."""

    def __init__(self, metadata: Metadata, routes: Routes) -> None:
        self._metadata = metadata
        self._catalogue = metadata.catalogue
        self._routes = routes

    async def of_queue(self, topic_id: int) -> bool:
        """Return whether a queue has pending dead letters or could still produce some. True if unknown."""
        topic = self._catalogue.topic_by_id(topic_id)
        return topic is not None and await self._wait(topic, QUEUE_SUBSCRIPTION)

    async def of_subscription(self, subscription_id: int) -> bool:
        """Return whether a shared subscription has pending dead letters or could still produce some. True if
        unknown.
        """
        found = self._catalogue.subscriptions.by_id(subscription_id)
        topic = self._catalogue.topic_by_id(found.topic_id) if found is not None else None
        if found is None or topic is None or found.settings.dead_letter is None:
            return False
        return await self._wait(topic, found.name)

    async def _wait(self, topic: Topic, subscription: str) -> bool:
        try:
            await self._metadata.confirm()  # the local settings or partition list may be stale
            topic = self._catalogue.topic_by_id(topic.topic_id) or topic
            if topic.kind == "queue" and topic.settings.dead_letter is None:
                return False
            for asked in [self._routes.ask(group, Describe()) for group in topic.groups]:
                found = await asked.wait()
                _, on_lease, attached = found.shared.get(subscription, (0, 0, 0))
                if found.letters(subscription) or on_lease or attached:
                    return True
        except PlaitError:  # the caller retries
            return True
        return False


class Parting:
    """Submits automatic deletions to the catalogue once no dead letters are pending."""

    def __init__(self, ask: Callable[[Command], Promise[Any]], tasks: Tasks) -> None:
        self._ask = ask
        self._tasks = tasks
        self.letters: LastLetters | None = None
        """None while this node is starting."""

    def ask(self, command: DeleteTopic | Vanish) -> Promise[Any]:
        """Submit a deletion. Rejects with Unavailable while dead letters are pending."""
        promise: Promise[Any] = Promise()
        self._tasks.spawn("parting", self._part, command, promise)
        return promise

    async def _part(self, command: DeleteTopic | Vanish, promise: Promise[Any]) -> None:
        letters = self.letters
        if letters is None:
            wait = True
        elif isinstance(command, Vanish):
            wait = await letters.of_subscription(command.subscription_id)
        else:
            wait = await letters.of_queue(command.topic_id)
        if wait:
            promise.reject(Unavailable("cannot delete while dead letters are pending; try again"))
        else:
            self._ask(command).then(promise.take)
