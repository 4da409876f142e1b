"""What goes by itself, since nobody uses it or its connection is over, stays until its dead letters are out.

    it is to go ──> its partitions are asked: does a dead letter wait, or may a consumer still make one?
                        ├─ no ──> it goes
                        └─ yes, or one of them does not say ──> it stays as it was, and is asked again later

Whoever deletes a queue or a subscription takes along what waits there.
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
    """Finds out whether dead letters are on their way."""

    def __init__(self, metadata: Metadata, routes: Routes) -> None:
        self._metadata = metadata
        self._catalogue = metadata.catalogue
        self._routes = routes

    async def of_queue(self, topic_id: int) -> bool:
        """Whether a queue has some, or leases or consumers that may make some; also where nobody can say so."""
        topic = self._catalogue.topic_by_id(topic_id)
        return topic is not None and await self._wait(topic, QUEUE_SUBSCRIPTION)

    async def of_subscription(self, subscription_id: int) -> bool:
        """The same of a topic's shared subscription."""
        found = self._catalogue.subscriptions.by_id(subscription_id)
        topic = self._catalogue.topic_by_id(found.topic_id) if found is not None else None
        if found is None or topic is None or found.settings.dead_letter is None:
            return False
        return await self._wait(topic, found.name)

    async def _wait(self, topic: Topic, subscription: str) -> bool:
        try:
            await self._metadata.confirm()  # it may have settings or partitions that this node has not heard of
            topic = self._catalogue.topic_by_id(topic.topic_id) or topic
            if topic.kind == "queue" and topic.settings.dead_letter is None:
                return False
            for asked in [self._routes.ask(group, Describe()) for group in topic.groups]:
                found = await asked.wait()
                _, on_lease, attached = found.shared.get(subscription, (0, 0, 0))
                if found.letters(subscription) or on_lease or attached:
                    return True
        except PlaitError:  # it is asked again
            return True
        return False


class Parting:
    """Has the catalogue delete what goes by itself."""

    def __init__(self, ask: Callable[[Command], Promise[Any]], tasks: Tasks) -> None:
        """`ask`: have a command applied to the catalogue."""
        self._ask = ask
        self._tasks = tasks
        self.letters: LastLetters | None = None
        """None while this node is starting."""

    def ask(self, command: DeleteTopic | Vanish) -> Promise[Any]:
        """Have it deleted; rejects with Unavailable while dead letters are on their way from there."""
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
            promise.reject(Unavailable("dead letters are on their way from there; nothing was deleted; try again"))
        else:
            self._ask(command).then(promise.take)
