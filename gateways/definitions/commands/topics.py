"""Commands for queues, topics and subscriptions.

A `Place` is the path to an item in a definitions file, such as ("namespaces", "shop", "queues", "orders").
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from cluster.catalogue.backup import is_exclusive
from cluster.model.commands import ChangeTopic, Command, CreateTopic, DeleteTopic, ResizeTopic
from cluster.model.subscription_commands import ChangeSubscription, Subscribe, Unsubscribe
from cluster.model.subscription_settings import CHANGEABLE, subscription_settings_from
from cluster.model.topic_settings import settings_to_mapping, without_newest_defaults
from gateways.definitions.places import Place
from gateways.definitions.schema import Table, convert
from gateways.definitions.state import State
from gateways.definitions.values import unquoted
from plait.wire.errors import BadRequest, InUse
from plait.wire.native.requests.backup import is_restore_marker


def put_topic(state: State, place: Place, body: Any) -> Iterator[Command]:
    """Yield the commands that create, change or replace a topic or queue.

    It is replaced, which deletes its messages, only if its kind changes or it gets fewer partitions.
    """
    kind = place.kind.removesuffix("s")
    key = state.names.key_at(place)
    topic = state.catalogue.topic(key)
    # An exclusive queue belongs to its connection. A restore of a backup owns the topics that it is still loading,
    # and the marker topic that shows it to be in progress.
    if is_restore_marker(key) or (topic and (is_exclusive(topic) or topic.is_loading)):
        raise InUse("it belongs to a connection or to a restore; wait for that to end, or choose another name")
    old = settings_to_mapping(topic.declared) if topic and topic.kind == kind else {}
    new = state.declarations(place).settings(with_dead_letter_key(state, place, body), old)

    # `without_newest_defaults` omits default settings whose names an older cluster would refuse. The real
    # `log_time_ms` is set when a command is submitted.
    if topic is None:
        yield CreateTopic(kind, key, without_newest_defaults(new))
    elif topic.kind != kind or new["partitions"] < old["partitions"]:
        yield DeleteTopic(key, topic.topic_id)
        yield CreateTopic(kind, key, without_newest_defaults(new))
    else:
        changed = {name: value for name, value in new.items() if value != old[name]}
        if "partitions" in changed or "replicas" in changed:
            partitions = changed.pop("partitions", 0)  # 0 keeps the current number
            replicas = changed.pop("replicas", None) or 0
            yield ResizeTopic(key, partitions, replicas)
        if changed:
            yield ChangeTopic(key, changed, log_time_ms=0)


def put_subscription(state: State, place: Place, body: Any) -> Iterator[Command]:
    """Yield the commands that create, change or replace a shared subscription.

    It is replaced, which loses its progress, only if its filter changes or it was not durable.
    """
    topic_key = state.names.key_at(place.parent)
    key = state.names.resolve(place.namespace, place.name)
    given = with_dead_letter_key(state, place, body)
    new = subscription_settings_from(given)
    if not new.durable or "paused" in given:
        raise BadRequest("a subscription in a file must be durable, and cannot have paused")
    topic = state.catalogue.topic(topic_key)
    old = state.catalogue.subscriptions.get(topic.topic_id, key) if topic else None

    if old is None:
        yield Subscribe(topic_key, key, given)
    elif old.settings.filter != new.filter or not old.settings.durable:
        yield Unsubscribe(topic_key, key)
        yield Subscribe(topic_key, key, given)
    else:
        wanted = {name: getattr(new, name) for name in CHANGEABLE if name != "paused"}
        if "ordered" not in given:  # a worker may have set it
            del wanted["ordered"]
        changed = {name: value for name, value in wanted.items() if value != getattr(old.settings, name)}
        yield ChangeSubscription(topic_key, key, changed)


def with_dead_letter_key(state: State, place: Place, body: Any) -> Table:
    """Return an item's settings, with the dead-letter queue's name qualified by its namespace."""
    settings = unquoted(convert(body, Table))
    target = settings.get("dead_letter")
    if not isinstance(target, str):
        return settings
    return settings | {"dead_letter": state.names.resolve(place.namespace, target)}
