"""Feature levels, which make rolling upgrades safe.

A replica stops at a log entry that it cannot read. A new format is therefore written only after all nodes report
support for its level and the catalogue has activated that level. From then on, older nodes cannot join.
Every release supports level 5, so a node that serves need not check for it or for lower levels.
"""

from __future__ import annotations

from plait.wire.errors import Unavailable

FEATURES = 9
"""The highest level this version supports. New commands and command fields need a new level.

1: joining nodes, placement and reassignment.
2: consumer groups.
3: virtual hosts, exchanges, bindings, users, permissions and cluster settings.
4: delivery options (delay, TTL, priority, message groups, deduplication) and queue delivery rules.
5: browsing, claiming, purging, shared subscriptions, transactions and compaction. From here on, the cluster must
   commit ActivateFeatures before it uses a level.
6: logins, the gateways, backups, any text as a name, uncounted requeues, discard counters, flow control in bytes,
   and batches over 16 MiB decompressed.
7: the original brokers' rules for queue length, priorities, compaction and publish order; shards; policies;
   RabbitMQ's password hashes and consistent-hash exchanges; share groups and group configs.
8: Kafka's transaction protocol 2, numbered attempts to begin a transaction, exact priorities for old AMQP
   messages, fenced dead-letter targets, sealing before automatic deletion, AMQP's TTL of 0, leadership offers,
   producers that outlast a jump of the time, virtual hosts with any name, native settings and any lookaround in
   policies, tags in their given order, logins that outlast a password, two spellings of a password, token
   issuers, and Kafka ACLs that deny, or are for `User:*`, any operation or a new principal. Also cuts,
   archives, tiering and apply.
9: archives' histories, joined spans of tiers, the origins of imports, redrives that keep delays and TTLs,
   pairs of password hashes, an issuer's `audience_claim`, `expand_claim` and `kubernetes`, permissions that
   change together, the owners of files, fair queues, delayed retry, strict priorities, the order of equally
   idle Redis entries, deleting a group's staged offsets, slow hosts, the silence limit, partitions' homes,
   `leader_rack`, pipelined stream appends, Kafka's follower reads, reads of the local catalogue,
   transactions that open with their first batch, quiet links, placement by topic and by load, and mirrors.
"""
FIRST_FEATURE = 0
"""The level that every version supports."""
LEVEL_2, LEVEL_3, LEVEL_4, LEVEL_5, LEVEL_6, LEVEL_7, LEVEL_8, LEVEL_9 = range(2, FEATURES + 1)


_DESCRIPTIONS = {
    LEVEL_2: "consumer groups",
    LEVEL_3: "virtual hosts, exchanges, users and cluster settings",
    LEVEL_4: "messages with a delay, TTL, priority, group or deduplication id",
    LEVEL_5: "this queue or topic operation",
    LEVEL_6: "feature level 6",
    LEVEL_7: "feature level 7",
    LEVEL_8: "feature level 8",
    LEVEL_9: "feature level 9",
}


def check_features(needed: int, supported: int) -> None:
    """Raise Unavailable if the cluster's feature level is below `needed`."""
    if supported < needed:
        raise feature_error(needed)


def feature_error(needed: int) -> Unavailable:
    return Unavailable(
        f"not every node of the cluster supports {_DESCRIPTIONS[needed]}; nothing was done: upgrade the others"
    )
