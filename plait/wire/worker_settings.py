"""The attributes in which a queue or topic remembers what its worker's code last declared.

A worker that starts applies only what differs from them. The broker stores them like any other attribute, and only
`plait apply` reads them.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

PREFIX = "plait.worker."
DECLARED = PREFIX + "settings"
"""The settings in the worker's code, as JSON. It is "{}" on a topic or dead-letter queue that a worker created."""
GIVEN = PREFIX + "given"
"""The names of the settings that other programs have given, separated by spaces. Each is applied only once."""
DEAD_LETTER_PREFIX = PREFIX + "dead_letter."
"""On a topic, before a subscription's name: the dead-letter queue that the code of its worker names."""
SUBSCRIPTION_PREFIX = PREFIX + "subscription."
"""On a topic, before a subscription's name: its other settings in the code of its worker, as JSON."""

DEFAULTS: Mapping[str, Any] = {
    "partitions": 1,
    "lease_ms": 30_000,
    "dedup_window_ms": 300_000,
    "leases": "durable",
    "overflow": "refuse",
    "delay_ms": 0,
    "expired": "drop",
    "paused": False,
    "single_active_consumer": False,
    "auto_delete": False,
    "max_priority": 9,
    "strict_priorities": False,
    "keep_jobs_ms": 24 * 3_600_000,
    "keep_jobs_bytes": 1 << 30,
    "retention_ms": 7 * 24 * 3_600_000,
    "cleanup": "delete",
    "tombstone_ms": 24 * 3_600_000,
    "compact_lag_ms": 0,
    "timestamps": "create",
}
"""The defaults of the settings of queues and topics, other than None. No request tells them to a client."""


def declared_by_worker(attributes: Mapping[str, Any] | None, name: str = DECLARED) -> dict[str, Any] | None:
    """Return the settings that a worker last declared, or None if none has. Any client can store any attribute."""
    try:
        declared = json.loads((attributes or {})[name])
    except (KeyError, TypeError, ValueError, RecursionError):
        return None
    return declared if isinstance(declared, dict) else None


def declaration(settings: Mapping[str, Any]) -> dict[str, str]:
    """Return the attribute that `declared_by_worker` reads."""
    return {DECLARED: json.dumps(settings, sort_keys=True, default=repr)}


def worker_attributes(attributes: Mapping[str, Any] | None) -> dict[str, Any]:
    return {name: value for name, value in (attributes or {}).items() if name.startswith(PREFIX)}


def without_worker_attributes(attributes: Mapping[str, Any] | None) -> dict[str, Any]:
    return {name: value for name, value in (attributes or {}).items() if not name.startswith(PREFIX)}
