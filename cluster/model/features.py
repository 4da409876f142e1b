"""Feature levels, which make rolling upgrades safe.

A replica stops at a log entry that it cannot read. A new format is therefore written only after all nodes report
support for its level and the catalogue has activated that level. From then on, older nodes cannot join.

A new cluster starts at FIRST_FEATURE, and an old one at its stored level. Either serves only once it has activated
FLOOR or more (node/metadata/floor.py).

What is newer than FLOOR declares its level (level_rules.py), and node/raft_groups/log_gate.py enforces it. The
catalogue's commands also keep their lower levels, because old logs hold commands that were refused for them.
"""

from __future__ import annotations

from collections.abc import Sequence

from plait.wire.errors import FEATURE_LEVEL, Unavailable

FEATURES = 11
"""The highest level this version supports. New commands and command fields need a new level.

Levels 5 to 10 are those of the releases (docs/operations/upgrades.md). A level below 5 needs no activation.

11: - Users: the owners of groups and subscriptions, which are the catalogue commands 470 and 471.
    - Upgrades: the catalogue command 480, which a cluster below FLOOR gets before it has the level.
    - Placement: both of two replicas vote.
    - Deduplication in topics and across partitions: the entry flag DEDUPLICATES_ANYWHERE, the partition commands
      360 to 363 (placement.py), and a topic's `dedup_window_ms`. Adding partitions to a queue.
    - Asking a topic's leader for a lag (CountUnreadRpc), and the coordinators for unread records (FindUnreadRpc).
    - Consumers: shares of a credit pool (ChangeShares), and `Blame.SEVERAL` for a connection that held several.
    - Redis: a run of commands as one log entry, which is the partition command 380 or a stamp with a program.
    - Leases: a release with a delay. Keeping them across connections: Blame.MOVING and the partition command 390.
    - Crashes: the isolating lease owner, and the partition command 391.
    - Jobs: the attribute `job`, the entry flag HAS_OUTCOMES, the partition commands 400 to 405, a redrive of one
      offset, and a queue's `keep_jobs_ms` and `keep_jobs_bytes`.
    - Subscriptions: the setting `ordered`, and the keys in a filter's command.
    - Rate limits: fractions, limits per key and of subscriptions, and one for all partitions (BorrowPermitsRpc).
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
"""The delay that a refusal suggests."""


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
