"""Pairs the queues, topics and subscriptions that exist both before and after a plan.

An item's *place* is the path of keys that leads to it in a definitions file.
"""

from __future__ import annotations

from collections.abc import Iterator

from cluster.catalogue.topics import Topic
from cluster.model.subscription_settings import SubscriptionSettings
from gateways.definitions.places import Place
from gateways.definitions.state import State


def kept_topics(before: State, after: State) -> Iterator[tuple[Place, Topic, Topic]]:
    """Yield the place, the old state and the new state of each topic and queue that the plan keeps."""
    for old in before.catalogue.topics():
        new = after.catalogue.topic_by_id(old.topic_id)
        if new is not None and not old.internal:
            yield before.names.place_of_topic(old), old, new


def kept_subscriptions(
    before: State, after: State
) -> Iterator[tuple[Place, SubscriptionSettings, SubscriptionSettings]]:
    for old in before.catalogue.subscriptions.all():
        new = after.catalogue.subscriptions.by_id(old.subscription_id)
        topic = before.catalogue.topic_by_id(old.topic_id)
        if new is not None and topic is not None:
            yield before.names.place_of_subscription(topic.name, old.name), old.settings, new.settings


def is_lowered(old: int | None, new: int | None) -> bool:
    """Compare two limits. None is unlimited."""
    return new is not None and (old is None or new < old)


def lowered(old: object, new: object, *limits: str) -> list[str]:
    """Describe the limits that are lower in `new`."""
    descriptions = []
    for name in limits:
        if is_lowered(getattr(old, name), getattr(new, name)):
            descriptions.append(describe_change(name, getattr(old, name), getattr(new, name)))
    return descriptions


def describe_change(name: str, old: object, new: object) -> str:
    return f"{name}: {'none' if old is None else old} -> {'none' if new is None else new}"
