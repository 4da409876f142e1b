"""Decides whether a copy will keep a message, and route it, as the source would. No I/O.

The mirror removes a message from a queue, so the copy becomes the only one. Rule: it does so only while these
functions find nothing. Their results are printed after the queue's name, so they call it "it".
"""

from __future__ import annotations

from plait.wire.mirror.operations import Local
from plait.wire.mirror.queue_rules import QueueRules
from plait.wire.queue_arguments import DELIVERY_LIMIT_DEFAULT
from plait.wire.setting_limits import QUANTITY_MAX

EXPIRY_MARGIN_MS = 1_000
"""How much longer than its last message a delay queue must live."""
FOREVER_MS = 100 * 365 * 86_400_000


def differences(source: QueueRules, target: QueueRules) -> list[str]:
    """Return the ways in which the copy would remove or strand a message that the source would keep or route."""
    found = []
    if target.is_temporary and not source.is_temporary:
        found.append("its copy is exclusive or auto-delete")
    if target.drops_when_full:
        if _is_lower(target.max_messages, source.max_messages if source.drops_when_full else None):
            found.append(f"its copy drops the oldest of more than {target.max_messages:,} messages")
        if _is_lower(target.max_bytes, source.max_bytes if source.drops_when_full else None):
            found.append(f"its copy drops the oldest messages above {target.max_bytes:,} bytes")
    if _is_lower(target.ttl_ms, source.ttl_ms):
        found.append(f"its copy keeps a message for only {_seconds(target.ttl_ms)}")
    if _is_lower(target.expires_ms, source.expires_ms):
        found.append(f"its copy is deleted after {_seconds(target.expires_ms)} without use")
    # RabbitMQ gives each quorum queue its default limit, so that one is no reason to refuse a queue that has none.
    if _is_lower(target.max_deliveries, source.max_deliveries or DELIVERY_LIMIT_DEFAULT + 1):
        found.append(f"its copy gives up on a message at its delivery {target.max_deliveries}")
    return found + _dead_letter_differences(source, target)


def _dead_letter_differences(source: QueueRules, target: QueueRules) -> list[str]:
    if source.dead_letter_exchange is None:
        return []
    if _route(target) != _route(source):
        return [f"it sends dead letters {_route(source)}, and its copy {_route(target)}"]
    if source.dead_letters_expired and not target.dead_letters_expired:
        return ["it dead-letters the messages that expire, and its copy drops them"]
    if _retries_dead_letters(source) and not _retries_dead_letters(target):
        return ["it keeps a dead letter until a queue takes it, and its copy does not"]
    if is_delay_queue(source) and _is_lower(source.ttl_ms, target.ttl_ms):
        return [f"it dead-letters a message after {_seconds(source.ttl_ms)}, and its copy does not"]
    return []


def _retries_dead_letters(rules: QueueRules) -> bool:
    return rules.retries_dead_letters and not rules.drops_when_full


def is_delay_queue(rules: QueueRules) -> bool:
    """Return whether each message goes on to another queue after a fixed time, unless a consumer takes it."""
    return rules.ttl_ms is not None and rules.dead_letter_exchange is not None and rules.dead_letters_expired


def may_expire_with_messages(rules: QueueRules, is_renewed: bool) -> bool:
    """Return whether a queue without consumers could be deleted before it is empty.

    `is_renewed` says that its time starts again with each message, as when the sender declares it first.
    """
    if rules.expires_ms is None:
        return False
    if not is_renewed or rules.ttl_ms is None:
        return True
    return rules.expires_ms < rules.ttl_ms + EXPIRY_MARGIN_MS


def depends_on_consumers(rules: QueueRules) -> bool:
    """Return whether a queue removes messages that a consumer would have got, if it has none."""
    return rules.ttl_ms is not None or (rules.has_length_limit and rules.drops_when_full)


def may_drop_a_burst(rules: QueueRules, feeder: QueueRules, delay_ms: int | None) -> bool:
    """Return whether a queue could drop dead letters that arrive all at once, instead of during `delay_ms`.

    They then wait for a consumer for up to that much longer, so the queue's TTL must be twice as long.
    A `delay_ms` of None is unknown.
    """
    if rules.has_length_limit and (rules.drops_when_full or not _retries_dead_letters(feeder)):
        return True
    if rules.ttl_ms is None or is_delay_queue(rules):
        return False
    return delay_ms is None or rules.ttl_ms < 2 * delay_ms


def retention_doubts(copy: Local | None, source_ms: int | None, source_bytes: int | None) -> list[str]:
    """Object to a topic or stream in Plait that keeps less than its source, as a policy can make it."""
    if copy is None:
        return []
    advice = "see whether a policy in Plait applies to it"
    if _is_lower(copy.retention_ms, FOREVER_MS if source_ms is None else min(source_ms, FOREVER_MS)):
        return [f"the copy keeps records for only {copy.retention_ms:,} ms; {advice}"]
    if _is_lower(copy.retention_bytes, QUANTITY_MAX if source_bytes is None else min(source_bytes, QUANTITY_MAX)):
        return [f"the copy keeps only {copy.retention_bytes:,} bytes; {advice}"]
    return []


def reached_subject(name: str) -> str:
    """Introduce a reason that concerns a later queue."""
    return f"its dead letters can reach {name}, of which this is true: "


def refusal(found: list[str]) -> str:
    return f"{'; '.join(found)}. Give both the same settings and policies, or leave it out with --exclude"


def _is_lower(limit: int | None, other: int | None) -> bool:
    """Compare two limits. None is no limit."""
    return limit is not None and (other is None or limit < other)


def _seconds(duration_ms: int | None) -> str:
    return f"{(duration_ms or 0) / 1_000:,.10g} s"


def _route(rules: QueueRules) -> str:
    if rules.dead_letter_exchange is None:
        return "nowhere"
    if rules.dead_letter_key is None:
        return f"to the exchange {rules.dead_letter_exchange!r}"
    if not rules.dead_letter_exchange:
        return f"to the queue {rules.dead_letter_key!r}"
    return f"to the exchange {rules.dead_letter_exchange!r} with the key {rules.dead_letter_key!r}"
