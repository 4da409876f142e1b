"""What the nodes of a cluster must know of each other's versions.

A cluster is upgraded node by node. What older nodes cannot read would stop their replicas (nothing is skipped), so
it is written only when all nodes have said that they know it. As soon as they have, the catalogue says that it is
used (node/metadata/feature_upgrade.py): then no node is let in any more that does not know it, and only then it is written.
"""

from __future__ import annotations

from plait.wire.errors import Unavailable

FEATURES = 6
"""What this version knows; one more with every kind of command, or field of one, that is added.

1: nodes that join, placement, and moves.
2: consumer groups.
3: virtual hosts, exchanges, bindings, users, permissions, and settings of the cluster.
4: messages that ask for something: a time, a priority, an order, to be delivered once; rules of queues.
5: queues and topics in depth: looking, claiming, purging, subscriptions, transactions, compaction.
6: uncounted requeues, discard counters, flow control in bytes, and batches over 16 MiB decompressed.
"""
FIRST_FEATURE = 0
"""What every version knows."""
GROUPS_FEATURE = 2
"""From which on nodes know consumer groups."""
DEFINITIONS_FEATURE = 3
"""From which on nodes know what cluster/model/definition_commands.py has."""
SPECIALS_FEATURE = 4
"""From which on nodes know entries with specials, and rules of subscriptions."""
DEPTH_FEATURE = 5
"""From which on nodes know what queues and topics have in depth (docs/queues-and-topics.md)."""
ACCOUNTING_FEATURE = 6
"""The first level with uncounted requeues and discard counters."""
AGREED_FEATURE = 5
"""From which on the catalogue says what is used. Of what came before it does so only of what it has itself."""


_WORDS = {
    GROUPS_FEATURE: "consumer groups",
    DEFINITIONS_FEATURE: "virtual hosts, exchanges, users, and settings of the cluster",
    SPECIALS_FEATURE: "messages with a time, a priority, a group or a deduplication id",
    DEPTH_FEATURE: "what this asks of a queue or topic",
    ACCOUNTING_FEATURE: "feature level 6",
}


def check_features(needed: int, known: int) -> None:
    """Raises Unavailable unless all nodes know what is needed; `known`: what they do."""
    if known < needed:
        raise Unavailable(
            f"not every node of the cluster knows {_WORDS[needed]}; nothing was done: upgrade the others"
        )
