"""A busy leader of three voters sends small entries at once to one follower, and in batches to the spare one.

A commit needs only one follower, and a batch costs about as much as one entry. If a commit is late, both get
everything at once until the next heartbeat, when the slower one becomes the spare.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from replication.raft.progress import Progress, ReplicationMode
from replication.runtime.environment import NS_PER_MS

if TYPE_CHECKING:
    from replication.raft.core import RaftCore

BUSY_ENTRIES = 12
"""Entries per heartbeat interval from which a group has a spare follower."""
LAG_ENTRIES = 32
SMALL_BYTES = 4_096
LATE_NS = 10 * NS_PER_MS


def on_heartbeat(core: RaftCore, entries: int) -> None:
    core.dirty |= core.spare is not None
    members = core.membership
    is_plain = len(core.progress) == 2 and len(members.voters) == 3 and not members.joint
    if entries < BUSY_ENTRIES or not is_plain or core.settings.pushes_commit:
        end(core)
    elif core.spare is None:
        core.spare = min(core.progress.values(), key=lambda each: (each.match, -each.acked_ns))


def may_wait(core: RaftCore, spare: Progress, last_index: int) -> bool:
    """Return whether to hold back the spare's entries. If so, their commit gets a deadline."""
    if spare.next <= core.heartbeat_index or not 0 <= last_index - spare.next < LAG_ENTRIES:
        return False
    if core.now_ns < spare.readers_until_ns:
        return False
    if core.down or core.transferring_to or core.uncommitted_bytes > SMALL_BYTES:
        return False
    for progress in core.progress.values():
        if progress.mode is not ReplicationMode.REPLICATE or progress.needs_probe:
            return False
    if core.spare_due is None and core.commit < last_index:
        core.spare_due = core.now_ns + LATE_NS, last_index
    return True


def end(core: RaftCore) -> None:
    core.dirty |= core.spare is not None
    core.spare = core.spare_due = None
