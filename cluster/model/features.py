"""Feature levels, which make rolling upgrades safe.

A replica stops at a log entry that it cannot read. A new format is therefore written only after all nodes report
support for its level and the catalogue has activated that level. From then on, older nodes cannot join.
"""

from __future__ import annotations

from plait.wire.errors import Unavailable

FEATURES = 7
"""The highest level this version supports. New commands and command fields need a new level.

1: joining nodes, placement and reassignment.
2: consumer groups.
3: virtual hosts, exchanges, bindings, users, permissions and cluster settings.
4: delivery options (delay, TTL, priority, message groups, deduplication) and queue delivery rules.
5: browsing, claiming, purging, shared subscriptions, transactions and compaction.
6: uncounted requeues, discard counters, flow control in bytes, and batches over 16 MiB decompressed.
7: the original brokers' rules for queue length, priorities, compaction and publish order.
"""
FIRST_FEATURE = 0
"""The level that every version supports."""
GROUPS_FEATURE = 2
"""The first level with consumer groups."""
DEFINITIONS_FEATURE = 3
"""The first level with virtual hosts, exchanges, users and cluster settings."""
ATTRIBUTES_FEATURE = 4
"""The first feature level with message delay, TTL, priority, message groups and deduplication."""
EXTENDED_OPERATIONS_FEATURE = 5
"""The first level with queue administration, shared subscriptions, transactions and compaction."""
ACCOUNTING_FEATURE = 6
"""The first feature level that counts discarded messages and can requeue without raising the delivery count."""
AUTHENTICATION_FEATURE = 6
"""The first feature level with logins."""
PARITY_FEATURE = 7
"""The first feature level with the original brokers' rules for full queues, priorities, compaction and order."""
ACTIVATION_FEATURE = 5
"""From this feature level on, the cluster must commit ActivateFeatures before it uses a level."""


_DESCRIPTIONS = {
    GROUPS_FEATURE: "consumer groups",
    DEFINITIONS_FEATURE: "virtual hosts, exchanges, users and cluster settings",
    ATTRIBUTES_FEATURE: "messages with a delay, TTL, priority, group or deduplication id",
    EXTENDED_OPERATIONS_FEATURE: "this queue or topic operation",
    ACCOUNTING_FEATURE: "feature level 6",
    PARITY_FEATURE: "feature level 7",
}


def check_features(needed: int, supported: int) -> None:
    """Raise Unavailable if the cluster's feature level is below `needed`."""
    if supported < needed:
        raise feature_error(needed)


def feature_error(needed: int) -> Unavailable:
    return Unavailable(
        f"not every node of the cluster supports {_DESCRIPTIONS[needed]}; nothing was done: upgrade the others"
    )
