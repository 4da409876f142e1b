"""Turn RabbitMQ policies into the arguments of the queues and exchanges that they match."""

from __future__ import annotations

import re
from collections.abc import Sequence

from plait.cli.rabbitmq.definitions import Policy, Table

LIMITS = ("message-ttl", "expires", "max-length", "max-length-bytes", "delivery-limit")
"""Keys for which the lower of a policy's and an argument's value applies. Otherwise the argument wins."""
QUEUE_KEYS = (*LIMITS, "overflow", "dead-letter-exchange", "dead-letter-routing-key", "consumer-timeout")
STREAM_KEYS = ("max-age", "max-length-bytes")
MAPPED_KEYS = (*QUEUE_KEYS, *STREAM_KEYS, "alternate-exchange")
_TARGETS = {
    "exchange": ("all", "exchanges"),
    "classic": ("all", "queues", "classic_queues"),
    "quorum": ("all", "queues", "quorum_queues"),
    "stream": ("all", "queues", "streams"),
}


def effective(policies: Sequence[Policy], name: str, kind: str) -> Table:
    """Return the definition of the matching policy with the highest priority. `kind` is a key of _TARGETS."""
    matching = [each for each in policies if each.apply_to in _TARGETS[kind] and re.search(each.pattern, name)]
    return max(matching, key=lambda each: each.priority).definition if matching else {}


def with_policy(arguments: Table, definition: Table, queue_type: str) -> Table:
    """Return a queue's arguments combined with a policy's definition."""
    merged = dict(arguments)
    for key in STREAM_KEYS if queue_type == "stream" else QUEUE_KEYS:
        if key in definition:
            value = definition[key]
            own = merged.setdefault(f"x-{key}", value)
            if key in LIMITS and type(own) is type(value) is int:
                merged[f"x-{key}"] = min(own, value, key=lambda limit: (limit < 0, limit))  # -1 is no limit
    if "x-dead-letter-exchange" not in merged:
        merged.pop("x-dead-letter-routing-key", None)
    return merged
