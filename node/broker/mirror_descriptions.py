"""Describes this cluster's queues, topics and virtual hosts to a mirror."""

from __future__ import annotations

from cluster.catalogue.cluster_settings import limits_of
from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings
from node.raft_groups.outages import Outages
from plait.wire.mirror.operations import Local
from plait.wire.mirror.queue_rules import Binding, Exchange, Policy, QueueRules, VirtualHost


def describe_local(catalogue: Catalogue, outages: Outages, topic: Topic) -> Local:
    settings = topic.settings
    created_by = _protocol_of(topic)
    rules = queue_rules(catalogue, settings) if isinstance(settings, QueueSettings) else None
    return Local(
        name=topic.name,
        is_queue=topic.kind == "queue",
        partitions=len(topic.groups),
        created_by=created_by,
        is_temporary=rules is not None and rules.is_temporary,
        attributes=dict(settings.attributes or {}) if created_by == "amqp" else {},
        rules=rules,
        subscriptions=list(catalogue.subscriptions.of_topic(topic.topic_id)),
        is_paused=isinstance(settings, QueueSettings) and settings.paused,
        retention_ms=None if isinstance(settings, QueueSettings) else settings.retention_ms,
        retention_bytes=None if isinstance(settings, QueueSettings) else settings.retention_bytes,
        is_offline=bool(outages.unavailable(topic.groups)),
    )


def _protocol_of(topic: Topic) -> str:
    """Return the protocol over which a queue or topic was created, or "" if nothing shows that."""
    rules = topic.settings.rules
    if rules.by_amqp:
        return "amqp"
    if rules.by_redis:
        return "redis"
    if rules.by_kafka:
        return "kafka"
    # SQS always gives a queue a retention period. With default attributes, that is the only sign of SQS.
    has_retention = isinstance(topic.declared, QueueSettings) and topic.declared.max_age_ms is not None
    return "sqs" if has_retention else ""


def queue_rules(catalogue: Catalogue, settings: QueueSettings) -> QueueRules:
    limits = limits_of(settings, catalogue.settings)
    exchange = settings.dead_letter_exchange
    key = settings.dead_letter_routing_key
    if settings.dead_letter is not None:
        exchange = ""
        key = _name_in_vhost(catalogue, settings.dead_letter)
    ttl_ms = _as_declared(settings.message_ttl_ms, settings.rules.message_ttl_ms)
    dead_letters_expired = settings.expired == "dead-letter"
    if settings.max_age_ms is not None and (ttl_ms is None or settings.max_age_ms < ttl_ms):
        ttl_ms = settings.max_age_ms
        dead_letters_expired = False
    return QueueRules(
        max_messages=_as_declared(limits.backlog_records, settings.rules.max_length),
        max_bytes=_as_declared(limits.backlog_bytes, settings.rules.max_length_bytes),
        drops_when_full=settings.overflow not in ("refuse", "block"),
        ttl_ms=ttl_ms,
        expires_ms=settings.expires_ms,
        is_temporary=bool(settings.exclusive or settings.auto_delete),
        dead_letter_exchange=exchange,
        dead_letter_key=key,
        dead_letters_expired=dead_letters_expired,
        retries_dead_letters=settings.rules.dead_letters_at_least_once,
        max_deliveries=settings.max_deliveries,
        has_single_active_consumer=settings.single_active_consumer,
    )


def _as_declared(setting: int | None, declared: int | None) -> int | None:
    """The settings store a declared 0 as 1."""
    return 0 if (setting, declared) == (1, 0) else setting


def describe_vhost(catalogue: Catalogue, namespace: str) -> VirtualHost:
    """Describe the virtual host of a namespace. One that does not exist yet has only the standard exchanges."""
    definitions = catalogue.definitions
    vhost_name = definitions.vhosts.name_of(namespace)
    described = VirtualHost()
    for declared in definitions.exchanges.all(vhost_name):
        exchange = definitions.exchanges.get(vhost_name, declared.name) or declared  # with its policy
        described.exchanges.append(Exchange(exchange.name, exchange.type, exchange.alternate))
    for binding in definitions.exchanges.bindings.all(vhost_name):
        destination = binding.destination
        if binding.to == "queue":
            destination = _name_in_vhost(catalogue, destination)
        arguments = dict(binding.arguments)
        described.bindings.append(Binding(binding.source, destination, binding.to, binding.routing_key, arguments))
    for policy in definitions.policies.all(vhost_name):
        described.policies.append(
            Policy(
                policy.name, policy.pattern, policy.definition, policy.apply_to, policy.priority, policy.operator
            )
        )
    vhost = definitions.vhosts.of_namespace(namespace)
    if vhost is not None:
        described.default_queue_type = vhost.default_queue_type
        described.description = vhost.description
        described.tags = list(vhost.tags)
    return described


def _name_in_vhost(catalogue: Catalogue, key: str) -> str:
    _, name = catalogue.definitions.policies.owner(key)
    return name
