"""Follower lag as seen by the leader, for reporting under-replicated partitions.

A healthy follower is caught up if it has all committed entries. It also counts as caught up if it has recently
acknowledged new entries and is not far behind.
"""

from __future__ import annotations

from dataclasses import dataclass

from replication.machine.interface import Role
from replication.raft.core import RaftCore
from replication.raft.progress import Progress, ReplicationMode
from replication.runtime.environment import NS_PER_MS

CAUGHT_UP_MS = 2_000
"""A follower missing committed entries counts as caught up if it acknowledged any within this time."""


@dataclass(frozen=True, slots=True)
class FollowerStatus:
    replica: int
    node: int
    voter: bool
    caught_up: bool
    lag_entries: int
    """Number of committed entries that the follower has not acknowledged."""
    index: int
    """Index of the last log entry that the follower has acknowledged."""
    has_backlog: bool = False
    """Whether committed entries from before the last heartbeat have yet to be sent to the follower. A leadership
    transfer to it would stop publishes until it has them.
    """
    is_up: bool = True


def followers(core: RaftCore, now_ns: int) -> list[FollowerStatus]:
    """Return the status of the other members by replica id, or an empty list if not the leader."""
    if core.role is not Role.LEADER:
        return []
    return [
        FollowerStatus(
            progress.replica,
            progress.node,
            voter=core.membership.is_voter(progress.replica),
            caught_up=_caught_up(core, progress, now_ns),
            lag_entries=max(0, core.commit - progress.match),
            index=progress.match,
            # `heartbeat_index` is where the leader's log ended at the last heartbeat.
            has_backlog=progress.next <= min(core.commit, core.heartbeat_index),
            is_up=progress.node not in core.down,
        )
        for _, progress in sorted(core.progress.items())
    ]


def lagging(core: RaftCore, now_ns: int) -> int:
    """Count the members that are not caught up. Returns 0 if this replica is not the leader."""
    if core.role is not Role.LEADER:
        return 0
    return sum(1 for progress in core.progress.values() if not _caught_up(core, progress, now_ns))


def _caught_up(core: RaftCore, progress: Progress, now_ns: int) -> bool:
    if (
        progress.node in core.down
        or progress.damaged
        or progress.mode in (ReplicationMode.LOST, ReplicationMode.SNAPSHOT)
    ):
        return False
    if progress.is_far_behind:
        return progress.match >= core.commit
    return progress.match >= core.commit or now_ns - progress.acked_ns <= CAUGHT_UP_MS * NS_PER_MS
