"""Finds the clients whose declarations, publishes or connections would be refused once a plan is applied.

Many clients declare their queues at every start, and are refused if the stored settings differ. `usage` has the
cluster's current figures, in which None means unknown, and counts as a risk.

`before` and `after` are the cluster's metadata without and with the plan. A topic's `declared` settings are its
own, before any policy is applied. A `Place` is an item's path in the definitions file.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator

from cluster.catalogue.quotas import Holder
from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings, Settings, settings_to_mapping
from gateways.definitions.declarations import sqs_queue
from gateways.definitions.places import EVERY_USER, Note, Place
from gateways.definitions.plan import Plan
from gateways.definitions.risks.comparison import describe_change, is_lowered, kept_topics, lowered
from gateways.definitions.risks.usage import Usage
from gateways.definitions.state import State
from gateways.sqs.queue import ATTRIBUTE_PREFIX
from gateways.sqs.queue_attributes import stored_attributes
from gateways.sqs.queue_tags import tags_of
from gateways.sqs.redrive_policy import REDRIVE_POLICY
from gateways.sqs.sns.resources import is_same
from node.broker.overview.declarations import Declared
from plait.common.plural import plural
from plait.wire.errors import SettingInvalid
from plait.wire.queue_arguments import declared_arguments, given_arguments
from plait.wire.quotas import CONNECTIONS, NAMESPACE, QUEUES, STORED_BYTES, USER
from plait.wire.worker_settings import declared_by_worker


def refused_clients(plan: Plan, usage: Usage) -> Iterator[Note]:
    before = plan.before
    after = plan.after
    for place, old, new in kept_topics(before, after):
        for clients in _refused_declarations(before, place, old, new, usage):
            yield Note(place, f"would refuse {clients}")
        for problem in _refused_use(before.settings_of(old), after.settings_of(new), old.name, usage):
            yield Note(place, problem)
    for declared in usage.declarations:
        yield from _refused_sdk_declaration(before, after, declared)
    yield from _deleted_queues(before, after, usage)
    yield from changed_exchanges(before, after)
    yield from _changed_namespaces(before, after)
    yield from _reached_quotas(before, after, usage)
    yield from _stricter_cluster(before, after)


# Declarations


def _refused_declarations(before: State, place: Place, old: Topic, new: Topic, usage: Usage) -> Iterator[str]:
    if old.declared == new.declared:
        return
    if _refuses_amqp_declaration(before, place, old, new):
        yield "the AMQP clients that declare it as it is now"
    if isinstance(old.declared, QueueSettings) and isinstance(new.declared, QueueSettings):
        attributes = _changed_sqs_attributes(place.name, old.declared, new.declared)
        if attributes:
            yield f"the SQS clients that create it as it is now ({', '.join(attributes)})"
    if old.kind == "topic" and old.declared.partitions == 1 and new.declared.partitions > 1:
        protocols = {client.protocol for client in usage.connections if client.namespace == place.namespace}
        if old.declared.rules.by_redis or "redis" in protocols:
            yield "Redis clients, for which a stream has one partition"


def _refuses_amqp_declaration(before: State, place: Place, old: Topic, new: Topic) -> bool:
    new_settings = settings_to_mapping(new.declared)
    arguments = given_arguments(old.declared.attributes)
    # A queue that has no AMQP arguments, before or after, keeps accepting a plain declaration.
    if not arguments and not declared_arguments(new_settings):
        return False
    auto_delete = isinstance(old.declared, QueueSettings) and old.declared.auto_delete
    try:
        old_declaration = before.declarations(place).amqp(arguments, auto_delete)
        old_declaration.check_equivalent(new.kind, new_settings)
    except SettingInvalid:
        return True
    return False


def _changed_sqs_attributes(name: str, old: QueueSettings, new: QueueSettings) -> list[str]:
    """Return the SQS attributes that differ, if SQS may have created the queue."""
    # The SQS gateway stores no attribute for a queue with default values, but always gives it a maximum age. So a
    # queue that has neither was not created through SQS.
    has_attributes = any(key.startswith(ATTRIBUTE_PREFIX) for key in old.attributes or ())
    if not has_attributes and old.max_age_ms is None:
        return []
    old_queue = sqs_queue(name, old)
    new_queue = sqs_queue(name, new)
    new_values = stored_attributes(new_queue)
    changed = [key for key, text in stored_attributes(old_queue).items() if new_values.get(key) != text]
    if old.dead_letter and (old.dead_letter, old.max_deliveries) != (new.dead_letter, new.max_deliveries):
        changed.append(REDRIVE_POLICY)
    keeps_all_tags = tags_of(old_queue).items() <= tags_of(new_queue).items()
    if not keeps_all_tags:
        changed.append("tags")
    return changed


def _refused_sdk_declaration(before: State, after: State, declared: Declared) -> Iterator[Note]:
    topic = before.catalogue.topic(declared.topic)
    old = declared.settings_in(before.catalogue)
    new = declared.settings_in(after.catalogue)
    if topic is None or old is None or new is None:
        return
    if "attributes" in declared.settings and declared_by_worker(topic.declared.attributes) is not None:
        return  # the worker that has created it accepts any settings
    place = before.names.place_of_topic(topic)
    if declared.subscription:
        place = before.names.place_of_subscription(topic.name, declared.subscription)
    changed = [name for name in declared.settings if getattr(old, name, None) != getattr(new, name, None)]
    if changed:
        yield Note(place, f"would refuse the next start of an SDK client that declares its {', '.join(changed)}")


# Publishers and consumers


def _refused_use(old: Settings, new: Settings, key: str, usage: Usage) -> Iterator[str]:
    causes = lowered(old, new, "max_record_bytes")
    causes += lowered(old.rules, new.rules, "max_message_bytes", "timestamp_behind_ms", "timestamp_ahead_ms")
    if causes:
        yield f"would refuse messages that it accepts now ({', '.join(causes)})"
    for cause in lowered(old.rules, new.rules, "consumer_timeout_ms"):
        yield f"would close slow consumers sooner ({cause})"
    queue = usage.destinations.get(key)
    if not isinstance(old, QueueSettings) or not isinstance(new, QueueSettings) or queue is None:
        return
    may_have_several_consumers = queue.consumers is None or queue.consumers > 1
    if new.single_active_consumer and not old.single_active_consumer and may_have_several_consumers:
        yield "would stop all consumers but one (single_active_consumer)"
    if new.overflow in ("refuse", "block"):
        for limit, used in ("max_backlog_records", queue.backlog), ("max_backlog_bytes", queue.size_bytes):
            allowed = getattr(new, limit)
            is_stricter = is_lowered(getattr(old, limit), allowed) or old.overflow != new.overflow
            if allowed is None or not is_stricter:
                continue
            if used is None or used >= allowed:
                yield f"may be full at once, and refuse its publishers ({limit} is {allowed})"


def _deleted_queues(before: State, after: State, usage: Usage) -> Iterator[Note]:
    """Report the deleted queues that clients use or have used.

    Past publishes count only if the queue is empty now, because retention.py already reports one with messages.
    """
    declared = {declaration.topic for declaration in usage.declarations}
    for topic in before.catalogue.topics("queue"):
        queue = usage.destinations.get(topic.name)
        if queue is None or after.catalogue.topic(topic.name) is not None:
            continue
        place = before.names.place_of_topic(topic)
        may_have_been_used = queue.published != 0  # None means unknown
        if queue.consumers:
            yield Note(place, f"would be deleted, which stops {plural(queue.consumers, 'consumer')}")
        elif topic.name in declared or (may_have_been_used and not queue.backlog):
            yield Note(place, "would be deleted, but clients have used it and may publish to it again")


def changed_exchanges(before: State, after: State) -> Iterator[Note]:
    for exchange in before.tables.exchanges.declared():
        place = before.names.place_in_vhost(exchange.vhost, "exchanges", exchange.name)
        if after.tables.exchanges.get(exchange.vhost, exchange.name) is None:
            yield Note(place, "would be deleted, which refuses its publishers")
            continue
        # An exchange can be an SNS topic, whose own attributes are stored with an empty queue name.
        old = before.tables.exchanges.attributes.get((exchange.vhost, exchange.name, ""))
        new = after.tables.exchanges.attributes.get((exchange.vhost, exchange.name, ""))
        changed = [name for name, text in old.items() if not is_same(new.get(name), text)]
        if changed:
            yield Note(place, f"would refuse the SNS clients that create it as it is now ({', '.join(changed)})")


def _changed_namespaces(before: State, after: State) -> Iterator[Note]:
    for old in before.tables.vhosts.all():
        new = after.tables.vhosts.find(old.name)
        place = Place.of("namespaces", old.namespace)
        if old.protected_from_deletion and not new.protected_from_deletion:
            yield Note(place, "would no longer be protected from deletion")
        if old.state == "open" and old.default_queue_type != new.default_queue_type:
            yield Note(place, "would refuse the AMQP clients that declare its queues without a type")


# Limits


def _reached_quotas(before: State, after: State, usage: Usage) -> Iterator[Note]:
    """Report the quotas that would be reached at once, and the quotas of 0 that would be removed.

    Rate quotas are left out, because a lower rate only slows clients down.
    """
    if before.tables.quotas.limits == after.tables.quotas.limits:
        return
    for holder, used in _quota_use(before, usage).items():
        for quota in CONNECTIONS, QUEUES, STORED_BYTES:
            old = before.tables.quotas.limit(holder, quota)
            new = after.tables.quotas.limit(holder, quota)
            place = Place.of("user_quotas", holder.name or EVERY_USER)
            if holder.kind == NAMESPACE:
                place = Place.of("quotas", quota, namespace=holder.name)
            if new is not None and is_lowered(old, new) and used[quota] >= new:
                change = describe_change(quota, old, new)
                yield Note(place, f"would refuse clients at once, with {used[quota]:,} in use ({change})")
            # A quota of 0 is a ban. Lifting it is deliberate if the file gives the quota another value. It is
            # reported only if the file merely leaves the quota out.
            lifts_ban = old == 0 and new != 0
            if lifts_ban and quota not in after.tables.quotas.limits.get(holder, ()):
                yield Note(place, f"would allow what its quota {quota}=0 forbids")


def _quota_use(state: State, usage: Usage) -> dict[Holder, Counter[str]]:
    """Return how much of each quota every user and namespace uses. Connections count on the busiest node."""
    holders = [Holder(USER, user.name) for user in state.tables.users.all()]
    holders += [Holder(NAMESPACE, vhost.namespace) for vhost in state.tables.vhosts.all()]
    used: defaultdict[Holder, Counter[str]] = defaultdict(Counter, {holder: Counter() for holder in holders})
    for key, destination in usage.destinations.items():
        for holder in state.tables.quotas.holders_of(key):
            used[holder][QUEUES] += 1
            used[holder][STORED_BYTES] += destination.size_bytes or 0
    on_node: Counter[tuple[Holder, int]] = Counter()
    for client in usage.connections:
        for holder in Holder(USER, client.user), Holder(NAMESPACE, client.namespace):
            on_node[holder, client.node] += 1
            used[holder][CONNECTIONS] = max(used[holder][CONNECTIONS], on_node[holder, client.node])
    return used


def _stricter_cluster(before: State, after: State) -> Iterator[Note]:
    old = before.catalogue.settings
    new = after.catalogue.settings
    if all(topic.internal for topic in before.catalogue.topics()):  # a new cluster has no clients to refuse
        return
    if new.max_transaction_timeout_ms < old.max_transaction_timeout_ms:
        yield Note(
            Place.of("settings", "max_transaction_timeout_ms"), "would refuse producers with longer timeouts"
        )
    if new.memory_percent < old.memory_percent:
        yield Note(Place.of("settings", "memory_percent"), "may make the nodes refuse publishes")
    if new.min_free_bytes > old.min_free_bytes:
        yield Note(Place.of("settings", "min_free_bytes"), "may make the nodes refuse publishes")
