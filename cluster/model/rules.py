"""The behaviour that follows from a gateway's declaration of a queue or topic.

A gateway stores the declaration in the setting `attributes`. The broker reads only `settings.rules`.

A priority *level* is the rank by which a queue delivers a message, the highest first.

*Strict* priorities are the 32 priorities of RabbitMQ 4.3's quorum queues, which `strict_priorities` turns on.
"""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from cluster.model import kafka_configs
from cluster.model.kafka_configs import Attributes, SegmentRules
from plait.wire.headers.delivery import PRIORITY_MAX
from plait.wire.queue_arguments import (
    AMQP_PRIORITY_MAX,
    ATTRIBUTE_PREFIX,
    DECLARED_IN,
    DURATION_MS_MAX,
    OTHER_ARGUMENTS,
    POLICY_PREFIX,
    given_arguments,
)

KEEPS_UNMOVED = "sqs.KeepsUnmoved"
"""Setting or removing an SQS RedrivePolicy stores this attribute."""
CREATED_BY_REDIS = "redis"
QUORUM_HIGH_PRIORITY = 5
"""A quorum queue has two levels, and this is the lowest priority of the high one."""
STRICT_PRIORITY_MAX = 31
STRICT_PRIORITY_DEFAULT = 4
"""The strict priority of an AMQP message that has none."""
STRICT_LOWEST_LEVEL = 32
"""The level of strict priority 0. Lower levels hold the messages stored without `strict_priorities`."""
STRICT_REQUEUED_LEVEL = STRICT_LOWEST_LEVEL + STRICT_PRIORITY_MAX + 1
"""As in RabbitMQ, a requeued message is delivered before those of any priority."""
RETRY_TYPES = ("all", "failed", "returned")


class DelayedRetry(Struct, frozen=True):
    """RabbitMQ's delayed retry: a requeued message waits `min_ms` for each failure, and at most `max_ms`."""

    type: str = ""
    """Which requeues are delayed: one of RETRY_TYPES, or "" for none."""
    min_ms: int = 0
    max_ms: int = 0


NO_DELAYED_RETRY = DelayedRetry()


class Rules(Struct, frozen=True, kw_only=True):
    by_amqp: bool = False
    by_kafka: bool = False
    by_redis: bool = False
    """These three say which protocol's client created the queue or topic. Only for a stream that Redis created may
    FLUSHALL delete it, SET replace it, or XADD use up its IDs.
    """
    declared_in: str | None = None
    """The namespace in which an AMQP client declared it, if its stored name does not show that."""
    is_classic: bool = False
    is_quorum: bool = False
    max_length: int | None = None
    """This and the next three are AMQP's `x-` arguments, after policies. Unlike the settings, they can be 0."""
    max_length_bytes: int | None = None
    message_ttl_ms: int | None = None
    consumer_timeout_ms: int | None = None
    highest_priority: int = PRIORITY_MAX
    """AMQP's `x-max-priority`, but at least PRIORITY_MAX (9), the highest value of the setting `max_priority`."""
    has_strict_priorities: bool = False
    delayed_retry: DelayedRetry = NO_DELAYED_RETRY
    dead_letters_rejected: bool = False
    """Whether the overflow policy is `reject-publish-dlx`."""
    dead_letters_at_least_once: bool = False
    dead_letters_at_most_once: bool = False
    """These two give RabbitMQ's `x-dead-letter-strategy`. Both are false if AMQP did not declare the queue, or if
    its strategy is unknown because Plait 0.1 did not record it.
    """
    keeps_unmoved: bool = False
    """Whether messages at `max_deliveries` stay in the queue if its dead-letter queue is gone or unset."""
    segments: SegmentRules | None = None
    """Kafka's segment configs, if the topic's retention and compaction follow them."""
    max_message_bytes: int | None = None
    timestamp_behind_ms: int | None = None
    """How far a producer's timestamp may be behind the node's clock."""
    timestamp_ahead_ms: int | None = None

    def priority_level(self, amqp_priority: int, max_priority: int) -> int:
        """Return a message's level in a queue with the setting `max_priority`."""
        if self.is_quorum:
            if amqp_priority < QUORUM_HIGH_PRIORITY:
                return 0
            return min(QUORUM_HIGH_PRIORITY, max_priority)
        if max_priority == PRIORITY_MAX:  # the setting stops at 9, so the queue's `x-max-priority` may be higher
            return min(amqp_priority, self.highest_priority)
        return min(amqp_priority, max_priority)


NO_RULES = Rules()


def strict_level(priority: int) -> int:
    return STRICT_LOWEST_LEVEL + min(priority, STRICT_PRIORITY_MAX)


def queue_rules(attributes: Attributes, strict_priorities: bool = False) -> Rules:
    common = _common_rules(attributes)
    overflow = _argument(attributes, "x-overflow")
    queue_type = _argument(attributes, "x-queue-type")
    # RabbitMQ lets only a quorum queue that rejects publishes choose its dead-letter strategy.
    if queue_type == "quorum" and overflow == "reject-publish":
        strategy = _argument(attributes, "x-dead-letter-strategy")
    elif common["by_amqp"]:
        strategy = "at-most-once"
    else:
        strategy = None
    declared_priority = _number(attributes, "x-max-priority") or 0
    return Rules(
        **common,
        is_classic=queue_type == "classic",
        is_quorum=queue_type == "quorum",
        max_length=_number(attributes, "x-max-length"),
        max_length_bytes=_number(attributes, "x-max-length-bytes"),
        message_ttl_ms=_number(attributes, "x-message-ttl"),
        highest_priority=min(max(declared_priority, PRIORITY_MAX), AMQP_PRIORITY_MAX),
        has_strict_priorities=strict_priorities and queue_type == "quorum",
        delayed_retry=NO_DELAYED_RETRY if queue_type == "classic" else _delayed_retry(attributes),
        dead_letters_rejected=overflow == "reject-publish-dlx" and queue_type != "quorum",
        dead_letters_at_least_once=strategy == "at-least-once",
        dead_letters_at_most_once=strategy == "at-most-once",
        keeps_unmoved=KEEPS_UNMOVED in attributes,
    )


def topic_rules(attributes: Attributes, is_compacted: bool, keeps_timestamps: bool) -> Rules:
    return Rules(
        **_common_rules(attributes),
        segments=kafka_configs.segment_rules(attributes, is_compacted),
        timestamp_behind_ms=kafka_configs.timestamp_limit_ms(attributes, "before") if keeps_timestamps else None,
        timestamp_ahead_ms=kafka_configs.timestamp_limit_ms(attributes, "after") if keeps_timestamps else None,
    )


def _delayed_retry(attributes: Attributes) -> DelayedRetry:
    """Read the `x-delayed-retry-*` arguments. If a policy sets a delay too, the lower one applies.

    As in RabbitMQ, a declaration never fails because of these arguments. Invalid ones turn the delay off.
    """
    # The client's retry arguments have no attributes of their own: they are stored as JSON in the one attribute
    # OTHER_ARGUMENTS. So here `_argument` finds only a policy's values, and `given` has the client's.
    given = given_arguments(attributes) if OTHER_ARGUMENTS in attributes else {}
    retry_type = _argument(attributes, "x-delayed-retry-type") or given.get("x-delayed-retry-type")
    if retry_type not in RETRY_TYPES:
        return NO_DELAYED_RETRY

    def lowest_ms(name: str) -> int:
        values = (_argument(attributes, name), given.get(name))
        valid = [min(value, DURATION_MS_MAX) for value in values if type(value) is int and value > 0]
        return min(valid, default=0)

    min_ms = lowest_ms("x-delayed-retry-min")
    if not min_ms:
        return NO_DELAYED_RETRY
    max_ms = lowest_ms("x-delayed-retry-max") or min_ms
    return DelayedRetry(str(retry_type), min_ms, max_ms)


def _common_rules(attributes: Attributes) -> dict[str, Any]:
    return {
        "by_amqp": ATTRIBUTE_PREFIX + "durable" in attributes,  # only its presence matters, not its value
        "by_kafka": kafka_configs.created_by_kafka(attributes),
        "by_redis": CREATED_BY_REDIS in attributes,
        "declared_in": attributes.get(DECLARED_IN),
        "consumer_timeout_ms": _number(attributes, "x-consumer-timeout"),
        "max_message_bytes": kafka_configs.whole_config(attributes, "max.message.bytes"),
    }


def _argument(attributes: Attributes, name: str) -> object:
    """Return an AMQP argument as a policy has set it, or else as the client declared it."""
    return attributes.get(POLICY_PREFIX + name, attributes.get(ATTRIBUTE_PREFIX + name))


def _number(attributes: Attributes, name: str) -> int | None:
    """Return a numeric argument. Native clients can store any attribute, so an invalid one counts as missing."""
    value = _argument(attributes, name)
    return value if type(value) is int and value >= 0 else None
