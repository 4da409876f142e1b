"""Warnings and table markers for damaged partitions, missing dead-letter queues and small clusters."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from typing import Any

from plait.common.exit_codes import print_error
from plait.common.plural import plural

FAILOVER_NODES = 3
"""The fewest nodes that survive the loss of one."""
DAMAGED = "damaged"
"""Replaces a figure that would omit the messages of a damaged partition."""


class WarningPrinter(logging.Handler):
    """Prints what the SDK logs like the CLI's own warnings."""

    def emit(self, record: logging.LogRecord) -> None:
        print_error(f"warning: {record.getMessage()}")


def backlog_of(subscription: Mapping[str, Any]) -> int | str | None:
    """Return a subscription's lag or backlog for a table."""
    if subscription.get("unavailable"):
        return "unknown"
    if subscription.get("failure"):
        return DAMAGED
    backlog: int | None = subscription.get("lag_records", subscription.get("backlog_records"))
    return backlog


def warn_failures(items: Iterable[Mapping[str, Any]]) -> None:
    """Print each distinct failure of these partitions or subscriptions."""
    for failure in dict.fromkeys(item["failure"] for item in items if item.get("failure")):
        print_error(f"warning: {failure}")


def warn_left_out(partitions: Iterable[int]) -> None:
    if listed := ", ".join(map(str, partitions)):
        print_error(f"warning: these partitions have no leader and are left out: {listed}")


def warn_missing_targets(subscriptions: Iterable[Mapping[str, Any]]) -> None:
    """Warn about each subscription whose dead-letter queue does not exist."""
    for subscription in subscriptions:
        if subscription.get("dead_letter_missing"):
            warn_missing_target(
                subscription["settings"]["dead_letter"], f"subscription {subscription['subscription']}"
            )


def warn_missing_target(target: str, source: str) -> None:
    print_error(
        f"warning: {source} uses the dead-letter queue {target}, which does not exist; its dead letters are kept "
        "until you create that queue or set another"
    )


def describe_small_cluster(nodes: int) -> str:
    return (
        f"with only {plural(nodes, 'node')}, the cluster does not survive the loss of one; "
        f"add nodes until it has {FAILOVER_NODES}"
    )
