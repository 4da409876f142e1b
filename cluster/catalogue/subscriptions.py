"""The catalogue's table of shared subscriptions and their settings.

A shared subscription delivers a topic's records to competing consumers, like a queue.

An ephemeral (non-durable) subscription is deleted with its last consumer. Its consumers are registered here, not
on partition leaders, so that the list survives leader changes. An unreachable consumer still counts until its node
restarts or is declared dead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from cluster.catalogue.dead_letter_index import DeadLetterIndex
from cluster.catalogue.topics import Topic, Topics
from cluster.model.names import check_subscription_name
from cluster.model.subscription_commands import (
    ChangeSubscription,
    ExpireSubscription,
    RegisterConsumer,
    Subscribe,
    SubscriptionCommand,
    UnregisterConsumer,
    Unsubscribe,
)
from cluster.model.subscription_settings import (
    SubscriptionSettings,
    check_same,
    non_default_settings,
    subscription_settings_changed,
    subscription_settings_from,
)
from cluster.model.table_loading import for_each, swap_contents
from plait.wire.errors import LimitReached, NotFound, SettingInvalid, WrongKind
from replication.machine.interface import Steps

SUBSCRIPTIONS_TOPIC_MAX = 2_000
"""Maximum shared subscriptions per topic. A partition visits all of them for each batch of requests."""
LEVEL_6_SUBSCRIPTIONS_TOPIC_MAX = 200
"""Replay only: the limit in logs from below feature level 7."""
SUBSCRIPTIONS_MAX = 50_000
"""Maximum shared subscriptions per cluster."""
EPHEMERAL_CONSUMERS_MAX = 10_000
"""Maximum consumers per ephemeral subscription."""
_UNCHANGED = 0
"""Returned in place of the affected topic's id by a command that changes nothing."""

IsLive = Callable[[str], bool]
"""Tests whether a consumer's node is alive and has not restarted since the consumer attached."""


class Subscription(Struct, frozen=True):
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
    registrations: int = 0
    """Number of consumers ever registered. An ExpireSubscription with an older count is ignored."""
    settings_version: int = 0
    """The catalogue version that last changed the settings, or 0 if none has."""

    def to_snapshot(self) -> list[Any]:
        row = [
            self.subscription_id,
            self.topic_id,
            self.name,
            non_default_settings(self.settings),
            self.partitions,
            self.created_ms,
            list(self.consumers),
            self.registrations,
        ]
        if self.settings_version:  # stored only once it is in use
            row.append(self.settings_version)
        return row


def subscription_from(row: Sequence[Any]) -> Subscription:
    subscription_id, topic_id, name, settings, partitions, created_ms, consumers, *later_fields = row
    # `later_fields` has `registrations` and, if it was stored, `settings_version`.
    given = subscription_settings_from(settings)
    return Subscription(
        subscription_id, topic_id, name, given, partitions, created_ms, tuple(consumers), *later_fields
    )


class Subscriptions:
    """All shared subscriptions of the cluster. Only the catalogue modifies them."""

    def __init__(self, topics: Topics) -> None:
        self._topics = topics
        self._by_id: dict[int, Subscription] = {}  # in id order
        self._by_topic: dict[int, dict[str, Subscription]] = {}  # inner dicts are never empty
        self._ephemeral: dict[int, Subscription] = {}
        self._dead_letters = DeadLetterIndex()

    def __bool__(self) -> bool:
        return bool(self._by_id)

    def of_topic(self, topic_id: int) -> dict[str, Subscription]:
        return dict(self._by_topic.get(topic_id, {}))

    def get(self, topic_id: int, name: str) -> Subscription | None:
        return self._by_topic.get(topic_id, {}).get(name)

    def by_id(self, subscription_id: int) -> Subscription | None:
        return self._by_id.get(subscription_id)

    def all(self) -> Iterator[Subscription]:
        return iter(self._by_id.values())

    def dead_letter_sources(self, name: str) -> list[Subscription]:
        """Return the subscriptions whose dead-letter queue is `name`, in creation order."""
        return [self._by_id[subscription_id] for subscription_id in self._dead_letters.sources(name)]

    def unused(self, is_live: IsLive) -> Iterator[Subscription]:
        """Yield the ephemeral subscriptions that have no live consumer."""
        for subscription in self._ephemeral.values():
            if not any(map(is_live, subscription.consumers)):
                yield subscription

    def apply(self, command: SubscriptionCommand, version: int, is_live: IsLive, has_level_7: bool) -> int:
        """Apply a command and return the affected topic's id, or 0 if nothing changed.

        `version` is the catalogue version after the change. A PlaitError leaves the state unchanged.
        """
        match command:
            case Subscribe():
                return self._subscribe(command, version, has_level_7)
            case ChangeSubscription():
                return self._change(command, version)
            case Unsubscribe(topic, name):
                return self._remove(self._find(topic, name))
            case RegisterConsumer():
                return self._register_consumer(command, is_live)
            case UnregisterConsumer():
                return self._unregister_consumer(command, is_live)
            case ExpireSubscription(subscription_id, registrations):
                subscription = self._by_id.get(subscription_id)
                if subscription is None:
                    return _UNCHANGED
                has_new_consumer = subscription.registrations != registrations
                if has_new_consumer or any(map(is_live, subscription.consumers)):
                    return _UNCHANGED
                return self._remove(subscription)

    def topic_deleted(self, topic_id: int) -> None:
        for subscription in self._by_topic.pop(topic_id, {}).values():
            del self._by_id[subscription.subscription_id]
            self._ephemeral.pop(subscription.subscription_id, None)
            self._dead_letters.remove(subscription.subscription_id)

    def _subscribe(self, command: Subscribe, version: int, has_level_7: bool) -> int:
        topic = self._topic(command.topic)
        check_subscription_name(command.name)
        existing = self.get(topic.topic_id, command.name)
        if existing is not None:
            check_same(command.name, existing.settings, command.settings)
            return _UNCHANGED
        settings = subscription_settings_from(command.settings)
        _check_dead_letter(topic.name, settings)
        topic_max = SUBSCRIPTIONS_TOPIC_MAX if has_level_7 else LEVEL_6_SUBSCRIPTIONS_TOPIC_MAX
        if len(self.of_topic(topic.topic_id)) >= topic_max or len(self._by_id) >= SUBSCRIPTIONS_MAX:
            raise LimitReached(
                f"{command.name} was not created: a topic has at most {topic_max:,} shared "
                f"subscriptions and a cluster {SUBSCRIPTIONS_MAX:,}; delete some first",
                reason="subscriptions",
            )
        return self._store(
            Subscription(
                subscription_id=version,
                topic_id=topic.topic_id,
                name=command.name,
                settings=settings,
                partitions=len(topic.groups),
                created_ms=command.log_time_ms,
            )
        )

    def _change(self, command: ChangeSubscription, version: int) -> int:
        existing = self._find(command.topic, command.name)
        settings = subscription_settings_changed(existing.settings, command.settings)
        _check_dead_letter(command.topic, settings)
        if settings == existing.settings:
            return _UNCHANGED
        return self._store(replace(existing, settings=settings, settings_version=version))

    def _register_consumer(self, command: RegisterConsumer, is_live: IsLive) -> int:
        subscription = self._by_id.get(command.subscription_id)
        if subscription is None:
            raise NotFound("the subscription no longer exists; nothing was attached: create it again")
        if command.consumer in subscription.consumers:
            return _UNCHANGED
        live_consumers = [consumer for consumer in subscription.consumers if is_live(consumer)]
        if len(live_consumers) >= EPHEMERAL_CONSUMERS_MAX:
            raise LimitReached(
                f"subscription {subscription.name} has {EPHEMERAL_CONSUMERS_MAX:,} consumers; "
                "nothing was attached",
                reason="ephemeral_consumers",
            )
        return self._store(
            replace(
                subscription,
                consumers=(*live_consumers, command.consumer),
                registrations=subscription.registrations + 1,
            )
        )

    def _unregister_consumer(self, command: UnregisterConsumer, is_live: IsLive) -> int:
        subscription = self._by_id.get(command.subscription_id)
        if subscription is None or command.consumer not in subscription.consumers:
            return _UNCHANGED
        remaining = tuple(consumer for consumer in subscription.consumers if consumer != command.consumer)
        # A consumer that only lost its connection may return, so the subscription then stays until it expires.
        if command.cancelled and not any(map(is_live, remaining)):
            return self._remove(subscription)
        return self._store(replace(subscription, consumers=remaining))

    def _topic(self, name: str) -> Topic:
        topic = self._topics.get(name)
        if topic is None or topic.internal:
            raise NotFound(f"there is no topic {name!r}; nothing was done: create it first")
        if topic.kind != "topic":
            raise WrongKind(f"{name} is a queue and has no subscriptions; consume from it directly")
        return topic

    def _find(self, topic: str, name: str) -> Subscription:
        subscription = self.get(self._topic(topic).topic_id, name)
        if subscription is None:
            raise NotFound(f"topic {topic} has no shared subscription {name!r}; nothing was done")
        return subscription

    def _store(self, subscription: Subscription) -> int:
        self._by_id[subscription.subscription_id] = subscription
        self._by_topic.setdefault(subscription.topic_id, {})[subscription.name] = subscription
        self._dead_letters.put(subscription.subscription_id, subscription.settings.dead_letter)
        if not subscription.settings.durable:
            self._ephemeral[subscription.subscription_id] = subscription
        return subscription.topic_id

    def _remove(self, subscription: Subscription) -> int:
        del self._by_id[subscription.subscription_id]
        self._ephemeral.pop(subscription.subscription_id, None)
        self._dead_letters.remove(subscription.subscription_id)
        of_topic = self._by_topic[subscription.topic_id]
        del of_topic[subscription.name]
        if not of_topic:
            del self._by_topic[subscription.topic_id]
        return subscription.topic_id

    def to_snapshot(self) -> list[list[Any]]:
        return [subscription.to_snapshot() for subscription in self._by_id.values()]

    def swap(self, other: Subscriptions) -> None:
        """Exchange the contents with another table's. Each keeps its reference to its topics."""
        swap_contents(self, other, "_topics")

    def load(self, rows: Sequence[Sequence[Any]]) -> Steps[None]:
        """Fill an empty table from the result of `to_snapshot`."""
        return for_each(map(subscription_from, rows), self._store)


def _check_dead_letter(topic: str, settings: SubscriptionSettings) -> None:
    if settings.dead_letter == topic:
        raise SettingInvalid(f"setting dead_letter: {topic} cannot receive its own dead letters")
