"""Feature levels, which make rolling upgrades safe.

A replica stops at a log entry that it cannot read. A new format is therefore written only after all nodes report
support for its level and the catalogue has activated that level. From then on, older nodes cannot join.

A new cluster starts at FIRST_FEATURE, and then activates the highest level that all its nodes support. That is at
least 5, since every release supports level 5.

Each command, field, setting and key declares its level (level_rules.py), and node/raft_groups/log_gate.py enforces
it. Other code tests the level only to choose between an old and a new way.
"""

from __future__ import annotations

from collections.abc import Sequence

from plait.wire.errors import FEATURE_LEVEL, Unavailable

FEATURES = 11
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
8: - Kafka: transaction protocol 2, and ACLs that deny, or are for `User:*`, any operation or a new principal.
   - Producers: numbered attempts to begin a transaction, and deduplication across a jump of the clock.
   - Queues: exact priorities for old AMQP messages, AMQP's TTL of 0, dead letters that stay with one target,
     moving all dead letters before an automatic deletion, and server-named queues whose names have their node.
   - Definitions: virtual hosts with any name and with settings; native settings, imported keys and any
     lookaround in policies; setting several policies at once; message counts in dry runs; `plait apply` and
     `plait export`.
   - Users: token issuers, password rotation, disconnecting a user, connections that survive a password change,
     password hashes both with and without SASLprep, and tags and permission expressions kept as they were given.
   - Backups: consistent backups (cuts), archives, restores and tiered storage.
   - Cluster: handing over leaderships around a broken peer link, and more partition figures in the overview.
9: - Kafka: reads from followers, committed leader epochs, transactions that open with their first batch, and
     deleting a group's offsets in open transactions.
   - Redis: pipelined stream appends, the order of equally idle pending entries, and sending Pub/Sub messages
     only to nodes with subscribers.
   - Queues: fair queues, delayed retry, strict priorities, and redrives that keep delays and TTLs.
   - Definitions: changing several users' permissions at once, and the owners of definitions files.
   - Users: a SCRAM-SHA-512 hash for each new password, and an issuer's `audience_claim`, `expand_claim` and
     `kubernetes`.
   - Backups: one history per archive, merging and deleting tiered objects, recording where restored data came
     from, and `plait mirror`.
   - Placement: by topic and by load, the reasons for moves, leaders near their clients, `leader_rack`, and moving
     leaders off slow hosts.
   - Cluster: `silence_ms`, heartbeats per host, the disk budget (`background_delay_ms`), reads of the local
     catalogue, and immediate elections in new partitions.
10: - Comparing replicas: the catalogue commands 440 to 444 (comparison_commands.py), the requests for a replica's
      hash, rebuilding a replica that differs, and the setting `compare_interval_s`.
    - Placement: the setting `moves_paused`, and the nodes to which a placement made by hand returns.
    - Reading: the setting `follower_reads`.
    - Backups: restoring a queue or topic beyond a quota of queues.
    - Kafka: forwarding a transactional producer's requests to its coordinator (node/rpc/kafka/producers.py).
    - Kafka: adding the usual consumer groups to a transaction (node/coordinator/kafka/usual_groups.py).
    - Kafka: reading `__consumer_offsets`. Redis: counting the replicas that have a write, for WAIT.
    - Redis: sending a pipeline's requests to a stream as one sequence (node/rpc/redis/sequence.py).
    - AMQP: asking a queue for its pending dead letters, so that a read of their target can wait for them.
    - Mirrors: their notes, which are the catalogue commands 445 and 446 (mirror_commands.py).
    - Queues: any header name in `fair_by`, whatever the node's Python.
11: - Users: the owners of groups and subscriptions, which are the catalogue commands 470 and 471.
    - Placement: both of two replicas vote.
    - Deduplication in topics and across partitions: the entry flag DEDUPLICATES_ANYWHERE, the partition commands
      360 to 363 (placement.py), and a topic's `dedup_window_ms`. Adding partitions to a queue.
    - Asking a topic's leader for a lag (CountUnreadRpc), and the coordinators for unread records (FindUnreadRpc).
    - Redis: a run of commands as one log entry, which is the partition command 380 or a stamp with a program.
"""
FLOOR = 10
"""The level of the last release. Below it, a node runs only the catalogue, and serves no client."""
FLOOR_RELEASE = "0.5.0"
FIRST_FEATURE = 0
"""The level of a cluster that has activated none yet, and of the commands that need none."""
LEVEL_3 = 3
LEVEL_4 = 4
LEVEL_5 = 5
LEVEL_6 = 6
LEVEL_7 = 7
LEVEL_8 = 8
LEVEL_9 = 9
LEVEL_10 = 10
LEVEL_11 = 11


UPGRADE_RETRY_MS = 60_000
"""The delay that a refusal suggests. It is above the default deadline of older SDKs, so they do not retry."""


def upgrade_error(needed: int, old_nodes: Sequence[str]) -> Unavailable:
    """Build the final refusal of a request that the named nodes could not apply."""
    return Unavailable(
        f"not every node of the cluster supports feature level {needed}; nothing was done: "
        f"upgrade {', '.join(old_nodes)}",
        reason=FEATURE_LEVEL,
        retry_after_ms=UPGRADE_RETRY_MS,
    )


def level_pending_error(needed: int) -> Unavailable:
    """Build the refusal of a node that may only be late to learn of a level."""
    return Unavailable(f"feature level {needed} is not active on this node yet; nothing was done; try again")
