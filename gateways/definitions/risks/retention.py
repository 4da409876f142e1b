"""Finds the ways in which applying a definitions file would delete messages, or keep them for less time.

The `Plan` has the cluster's state `before` and `after` the file. Each finding is a `Note` about a *place*: the
path of a queue, topic or other item in the file. A *kept* topic or subscription exists in both states.

`Usage` has what the running cluster reports, such as how many stored messages each change would remove.
"""

from __future__ import annotations

from collections.abc import Iterator

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings, Settings, TopicSettings, has_dead_letter_target
from gateways.definitions.places import Note
from gateways.definitions.plan import Plan
from gateways.definitions.risks.comparison import describe_change, kept_subscriptions, kept_topics, lowered
from gateways.definitions.risks.routes import DeadLetterRoutes
from gateways.definitions.risks.usage import Usage
from gateways.definitions.state import State
from plait.common.plural import plural

_CONTENTS = {
    "exchanges": "publishes meanwhile",
    "queues": "its backlog",
    "subscriptions": "its backlog",
    "topics": "its records and readers' positions",
}
"""What an item loses when it is deleted or replaced."""
_KEEPS_EVERYTHING: dict[str, Settings] = {"queue": QueueSettings(), "topic": TopicSettings(retention_ms=None)}
"""Settings that remove no undelivered message, to compare a dead-letter target's settings with."""
_LENGTH_LIMITS = ("max_backlog_records", "max_backlog_bytes")
_SHARE_DELIVERIES = "share.delivery.count.limit"
_SHARE_START = "share.auto.offset.reset"


def lost_messages(plan: Plan, usage: Usage) -> Iterator[Note]:
    for place, action in plan.actions():
        if action == "replace" or (action == "delete" and place.kind in ("topics", "subscriptions")):
            yield Note(place, f"would be {action}d, which loses {_CONTENTS[place.kind]}")
    yield from _stored_messages(plan.before, usage)
    yield from _future_messages(plan)
    yield from _fewer_deliveries(plan)
    yield from _share_groups(plan, usage)


def _stored_messages(before: State, usage: Usage) -> Iterator[Note]:
    """Report the largest loss of stored messages for each queue and topic."""
    worst = {}  # maps each place to the text of its note
    # A larger loss comes later, and so overwrites a smaller one.
    for effect in sorted(usage.effects, key=lambda effect: effect.removed or 0):
        place = before.names.place_of(f"{effect.kind}s", effect.name)
        cause = effect.note or ", ".join(effect.changes)
        if effect.removed is None:
            worst[place] = "is unavailable, so the messages that it would lose cannot be counted"
        elif effect.at_risk:  # further messages could go soon afterwards
            worst[place] = f"would lose up to {plural(effect.removed + effect.at_risk, 'message')} ({cause})"
        elif effect.removed:
            worst[place] = f"would lose {plural(effect.removed, 'message')} ({cause})"
    for place, message in worst.items():
        yield Note(place, message)


def _future_messages(plan: Plan) -> Iterator[Note]:
    before = plan.before
    after = plan.after
    for place, old_topic, new_topic in kept_topics(before, after):
        if _replicas(after, new_topic) < _replicas(before, old_topic):
            yield Note(
                place, f"would keep only {plural(_replicas(after, new_topic), 'copy', 'copies')} of a message"
            )
        old = before.settings_of(old_topic)
        new = after.settings_of(new_topic)
        causes = shorter_keeping(old, new)
        if causes:
            yield Note(place, f"would keep messages for less time ({', '.join(causes)})")
            continue
        # The final settings are safe. Check those that apply only between two steps of the plan.
        for interim in plan.interim_settings.get(old_topic.topic_id, ()):
            causes += shorter_keeping(old, interim)
            if has_dead_letter_target(old) and has_dead_letter_target(new) and not has_dead_letter_target(interim):
                causes.append("no dead-letter target")
        if causes:
            yield Note(place, f"could lose messages during the change ({causes[0]}); apply the additions first")


def _replicas(state: State, topic: Topic) -> int:
    wanted = topic.settings.replicas or state.catalogue.settings.default_replicas
    return min(wanted, len(state.catalogue.hosts()))


def shorter_keeping(old: Settings, new: Settings) -> list[str]:
    """Describe each change of settings that can remove an undelivered message sooner."""
    if isinstance(old, QueueSettings):
        assert isinstance(new, QueueSettings)
        return _shorter_in_queue(old, new)
    assert isinstance(new, TopicSettings)
    return _shorter_in_topic(old, new)


def _shorter_in_topic(old: TopicSettings, new: TopicSettings) -> list[str]:
    causes = []
    cleanup = describe_change("cleanup", old.cleanup, new.cleanup)
    if "delete" in new.cleanup:
        if "delete" in old.cleanup:
            causes += lowered(old, new, "retention_ms", "retention_bytes")
        elif new.retention_ms or new.retention_bytes:
            causes.append(cleanup)
    if "compact" in new.cleanup:
        if "compact" in old.cleanup:
            causes += lowered(old, new, "tombstone_ms", "compact_lag_ms")
        else:
            causes.append(cleanup)
    return causes


def _shorter_in_queue(old: QueueSettings, new: QueueSettings) -> list[str]:
    causes = lowered(old, new, "message_ttl_ms", "max_age_ms", "expires_ms")
    if new.auto_delete and not old.auto_delete:
        causes.append("auto_delete")
    if old.expired == "dead-letter" and new.expired == "drop":
        causes.append(describe_change("expired", old.expired, new.expired))
    if old.rules.dead_letters_at_least_once and not new.rules.dead_letters_at_least_once:
        causes.append("dead letters no longer arrive at least once")
    if old.rules.dead_letters_rejected and not new.rules.dead_letters_rejected:
        causes.append("refused publishes are no longer dead-lettered")

    evicts = new.overflow in ("drop-oldest", "dead-letter")
    # A lower length limit also loses messages in an AMQP queue that only refuses publishes when it is full,
    # because a publisher without confirms never learns of the refusal.
    if evicts or new.rules.by_amqp:
        causes += lowered(old, new, *_LENGTH_LIMITS)
    has_limit = new.max_backlog_records or new.max_backlog_bytes
    changes_overflow = old.overflow != new.overflow
    # Leaving "drop-oldest" is never a risk, because that policy loses the most.
    if evicts and has_limit and changes_overflow and old.overflow != "drop-oldest":
        causes.append(describe_change("overflow", old.overflow, new.overflow))
    return causes


def _fewer_deliveries(plan: Plan) -> Iterator[Note]:
    """Report the delivery limits that are lowered.

    A lower delivery limit is harmless if a dead-letter queue then keeps the message.
    """
    before = plan.before
    after = plan.after
    problem = "would discard messages after fewer deliveries"
    routes = DeadLetterRoutes(after)
    for place, old, new in kept_topics(before, after):
        for cause in lowered(old.settings, new.settings, "max_deliveries"):
            route = routes.of(new)
            # A route is certain if every dead letter reaches all of its targets.
            is_kept = route.is_certain and any(_keeps_everything(after, key) for key in route.targets)
            if not is_kept:
                yield Note(place, f"{problem} ({cause})")
    for place, old_settings, new_settings in kept_subscriptions(before, after):
        for cause in lowered(old_settings, new_settings, "max_deliveries"):
            if not (new_settings.dead_letter and _keeps_everything(after, new_settings.dead_letter)):
                yield Note(place, f"{problem} ({cause})")


def _share_groups(plan: Plan, usage: Usage) -> Iterator[Note]:
    """Report the changes to the configs of Kafka share groups that can discard or skip records."""
    for place, action in plan.actions():
        if place.kind != "groups":
            continue
        key = plan.before.names.key_at(place)
        # "create" only means that the group had no configs. It may still exist, unless `usage` rules that out.
        is_new_group = action == "create" and usage.groups is not None and key not in usage.groups
        if is_new_group:
            continue
        old = plan.before.tables.group_configs.of(key)
        new = plan.after.tables.group_configs.of(key)
        if new.number(_SHARE_DELIVERIES) < old.number(_SHARE_DELIVERIES):
            cause = describe_change(_SHARE_DELIVERIES, old.text(_SHARE_DELIVERIES), new.text(_SHARE_DELIVERIES))
            yield Note(place, f"would discard messages after fewer deliveries ({cause})")
        old_start = old.text(_SHARE_START)
        new_start = new.text(_SHARE_START)
        # Leaving "latest", or changing to "earliest", can only make the group start earlier.
        if old_start != "latest" and new_start not in (old_start, "earliest"):
            cause = describe_change(_SHARE_START, old_start, new_start)
            yield Note(place, f"may skip older records of a topic that it begins to read ({cause})")


def _keeps_everything(state: State, key: str) -> bool:
    topic = state.catalogue.topic(key)
    return topic is not None and not shorter_keeping(_KEEPS_EVERYTHING[topic.kind], state.settings_of(topic))
