"""The catalogue's table of shared subscriptions and their settings.

An ephemeral (non-durable) subscription is deleted with its last consumer. Its consumers are registered here, not
on partition leaders, so that the list survives leader changes. An unreachable consumer still counts until its node
restarts or is declared dead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from cluster.catalogue.topics import Topic, Topics
from cluster.model.names import check_subscription_name
from cluster.model.subscription_commands import Attend, Depart, Subscribe, SubscriptionCommand, Unsubscribe, Vanish
from cluster.model.subscription_settings import (
    SubscriptionSettings,
    check_same,
    settings_as_given,
    subscription_settings_from,
)
from plait.wire.errors import LimitReached, NotFound, SettingInvalid, WrongKind

SUBSCRIPTIONS_TOPIC_MAX = 200
"""Maximum shared subscriptions per topic."""
SUBSCRIPTIONS_MAX = 50_000
"""Maximum shared subscriptions per cluster."""
ATTENDING_MAX = 10_000
"""Maximum consumers per ephemeral subscription."""

IsThere = Callable[[str], bool]
"""Tests whether a consumer's node is alive and has not restarted since the consumer attached."""


@dataclass(frozen=True, slots=True)
class Subscription:
    """One shared subscription of a topic."""

    subscription_id: int
    """The catalogue version that created the subscription. Ids increase and are never reused."""
    topic_id: int
    name: str
    settings: SubscriptionSettings
    partitions: int
    """The topic's partition count at creation. Partitions added later are read from the beginning."""
    created_ms: int
    consumers: tuple[str, ...] = ()
    """Consumers in registration order. Tracked only for ephemeral subscriptions."""
    attended: int = 0
    """Number of consumers ever registered."""

    def plain(self) -> list[Any]:
        return [
            self.subscription_id,
            self.topic_id,
            self.name,
            settings_as_given(self.settings),
            self.partitions,
            self.created_ms,
            list(self.consumers),
            self.attended,
        ]


def subscription_from(plain: Sequence[Any]) -> Subscription:
    """Decode the result of `Subscription.to_snapshot`."""
    number, topic_id, name, settings, partitions, created_ms, consumers, attended = plain
    given = subscription_settings_from(settings)
    return Subscription(number, topic_id, name, given, partitions, created_ms, tuple(consumers), attended)


class Subscriptions:
    """All shared subscriptions of the cluster. Only the catalogue modifies them."""

    def __init__(self, topics: Topics) -> None:
        self._topics = topics
        self._by_id: dict[int, Subscription] = {}  # in id order
        self._by_topic: dict[int, dict[str, Subscription]] = {}  # inner dicts are never empty
        self._passing: dict[int, Subscription] = {}

    def __bool__(self) -> bool:
        return bool(self._by_id)

    def of_topic(self, topic_id: int) -> dict[str, Subscription]:
        """Return a topic's subscriptions by name."""
        return dict(self._by_topic.get(topic_id, {}))

    def get(self, topic_id: int, name: str) -> Subscription | None:
        return self._by_topic.get(topic_id, {}).get(name)

    def by_id(self, subscription_id: int) -> Subscription | None:
        return self._by_id.get(subscription_id)

    def unattended(self, is_there: IsThere) -> Iterator[Subscription]:
        """Yield the ephemeral subscriptions that have no live consumer."""
        for each in self._passing.values():
            if not any(map(is_there, each.consumers)):
                yield each

    def carry_out(self, command: SubscriptionCommand, version: int, is_there: IsThere) -> int:
        """Apply a command and return the affected topic's id, or 0 if nothing changed.

        `version` is the catalogue version after the change. A PlaitError leaves the state unchanged.
        """
        match command:
            case Subscribe():
                return self._subscribe(command, version)
            case Unsubscribe(topic, name):
                return self._remove(self._find(topic, name))
            case Attend():
                return self._attend(command, is_there)
            case Depart():
                return self._depart(command, is_there)
            case Vanish(subscription_id, attended):
                found = self._by_id.get(subscription_id)
                if found is None or found.attended != attended or any(map(is_there, found.consumers)):
                    return 0
                return self._remove(found)

    def topic_deleted(self, topic_id: int) -> None:
        """Remove the subscriptions of a deleted topic."""
        for each in self._by_topic.pop(topic_id, {}).values():
            del self._by_id[each.subscription_id]
            self._passing.pop(each.subscription_id, None)

    def _subscribe(self, command: Subscribe, version: int) -> int:
        topic = self._topic(command.topic)
        check_subscription_name(command.name)
        there = self.get(topic.topic_id, command.name)
        if there is not None:
            check_same(command.name, there.settings, command.settings)
            return 0
        settings = subscription_settings_from(command.settings)
        if settings.dead_letter == topic.name:
            raise SettingInvalid(f"setting dead_letter: {topic.name} cannot receive its own dead letters")
        if len(self.of_topic(topic.topic_id)) >= SUBSCRIPTIONS_TOPIC_MAX or len(self._by_id) >= SUBSCRIPTIONS_MAX:
            raise LimitReached(
                f"{command.name} was not created: a topic has at most {SUBSCRIPTIONS_TOPIC_MAX} shared "
                f"subscriptions and a cluster {SUBSCRIPTIONS_MAX:,}; delete some first"
            )
        return self._keep(
            Subscription(version, topic.topic_id, command.name, settings, len(topic.groups), command.stamp_ms)
        )

    def _attend(self, command: Attend, is_there: IsThere) -> int:
        found = self._by_id.get(command.subscription_id)
        if found is None:
            raise NotFound("the subscription no longer exists; nothing was attached: create it again")
        if command.consumer in found.consumers:
            return 0
        present = [each for each in found.consumers if is_there(each)]
        if len(present) >= ATTENDING_MAX:
            raise LimitReached(f"subscription {found.name} has {ATTENDING_MAX:,} consumers; nothing was attached")
        return self._keep(replace(found, consumers=(*present, command.consumer), attended=found.attended + 1))

    def _depart(self, command: Depart, is_there: IsThere) -> int:
        found = self._by_id.get(command.subscription_id)
        if found is None or command.consumer not in found.consumers:
            return 0
        left = tuple(each for each in found.consumers if each != command.consumer)
        if command.cancelled and not any(map(is_there, left)):
            return self._remove(found)
        return self._keep(replace(found, consumers=left))

    def _topic(self, name: str) -> Topic:
        topic = self._topics.get(name)
        if topic is None or topic.internal:
            raise NotFound(f"there is no topic {name!r}; nothing was done: create it first")
        if topic.kind != "topic":
            raise WrongKind(f"{name} is a queue and has no subscriptions; consume from it directly")
        return topic

    def _find(self, topic: str, name: str) -> Subscription:
        found = self.get(self._topic(topic).topic_id, name)
        if found is None:
            raise NotFound(f"topic {topic} has no shared subscription {name!r}; nothing was done")
        return found

    def _keep(self, subscription: Subscription) -> int:
        self._by_id[subscription.subscription_id] = subscription
        self._by_topic.setdefault(subscription.topic_id, {})[subscription.name] = subscription
        if not subscription.settings.durable:
            self._passing[subscription.subscription_id] = subscription
        return subscription.topic_id

    def _remove(self, subscription: Subscription) -> int:
        del self._by_id[subscription.subscription_id]
        self._passing.pop(subscription.subscription_id, None)
        of_topic = self._by_topic[subscription.topic_id]
        del of_topic[subscription.name]
        if not of_topic:
            del self._by_topic[subscription.topic_id]
        return subscription.topic_id

    def plain(self) -> list[list[Any]]:
        """Return the subscriptions as canonical plain values."""
        return [each.plain() for each in self._by_id.values()]

    def become(self, rows: Sequence[Sequence[Any]]) -> None:
        self._by_id.clear()
        self._by_topic.clear()
        self._passing.clear()
        for row in rows:
            self._keep(subscription_from(row))
