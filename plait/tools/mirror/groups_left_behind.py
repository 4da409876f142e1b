"""On the way back, accounts for a topic's groups in Plait that the other broker cannot have.

Clients of every protocol can read a topic in Plait, but each other broker has only its own kind of group.
"""

from __future__ import annotations

from plait.tools.mirror.account import GROUPS, Account, Fate, Share
from plait.tools.mirror.context import Context
from plait.wire.mirror.operations import Inspect, ReadOffsets


def add_foreign_groups(account: Account, context: Context, name: str) -> None:
    local = context.local.get(name)
    if local is None:  # it has just expired
        return
    protocol = context.job.other.protocol
    shares = [share_group_left_behind(group) for group in local.subscriptions]
    if protocol != "kafka":
        offsets = context.plait.run(ReadOffsets(local.name))
        for group in sorted(offsets):
            cause = f"only Kafka can have the offsets of group {group}; let it read all, and delete them"
            shares.append(Share(Fate.LEFT_BEHIND, 1, cause))
    if protocol != "redis":
        count = sum(status.stream_groups for status in context.plait.run(Inspect(local.name)))
        cause = "only Redis can have a Redis consumer group; let it read all, and destroy it"
        shares.append(Share(Fate.LEFT_BEHIND, count, cause))
    if total := sum(share.count for share in shares):
        account.add(GROUPS, total, *shares)


def share_group_left_behind(group: str) -> Share:
    cause = f"the positions of share group {group} cannot be copied; let it read all, and delete it"
    return Share(Fate.LEFT_BEHIND, 1, cause)
