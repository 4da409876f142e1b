"""Reduces Raft traffic in a busy group of three voters, where a commit needs only one of the two followers.

The leader sends small entries to the faster follower at once. The slower one, the *spare*, gets them in batches,
since a batch costs about as much as one entry. If a commit is late, both followers get everything at once until
the next heartbeat, when the leader chooses a spare again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from replication.raft.progress import Progress, ReplicationMode
from replication.runtime.environment import NS_PER_MS

if TYPE_CHECKING:
    from replication.raft.core import RaftCore

BUSY_ENTRIES = 12
"""A group has a spare if it appends at least this many entries per heartbeat interval."""
LAG_ENTRIES = 32
"""Most entries that are held back from the spare."""
SMALL_BYTES = 4_096
"""Nothing is held back while more bytes than this are uncommitted."""
LATE_NS = 10 * NS_PER_MS
"""Time after which a commit without the spare is late."""


def on_heartbeat(core: RaftCore, entries: int) -> None:
    """Choose, keep or drop the spare, given the number of entries since the previous heartbeat."""
    if core.spare is not None:
        core.dirty = True  # makes the leader send the spare what was held back
    members = core.membership
    # `progress` has every follower, including learners, so a length of 2 means that there are no learners.
    has_only_three_voters = len(core.progress) == 2 and len(members.voters) == 3 and not members.joint
    # With `pushes_commit`, every follower must learn of each commit at once.
    if entries < BUSY_ENTRIES or not has_only_three_voters or core.settings.pushes_commit:
        end(core)
    elif core.spare is None:
        # The slower follower has acknowledged less, or the same but later.
        core.spare = min(core.progress.values(), key=lambda progress: (progress.match, -progress.acked_ns))


def may_wait(core: RaftCore, spare: Progress, last_index: int) -> bool:
    """Return whether to hold back the spare's entries. If so, their commit gets a deadline."""
    if spare.next <= core.heartbeat_index:  # no entry is held back past a heartbeat
        return False
    unsent = last_index - spare.next + 1
    if not 1 <= unsent <= LAG_ENTRIES:
        return False
    if core.now_ns < spare.readers_until_ns:  # clients read from it
        return False
    # `down` has the unreachable nodes, and `transferring_to` the target of a leadership transfer.
    if core.down or core.transferring_to or core.uncommitted_bytes > SMALL_BYTES:
        return False
    for progress in core.progress.values():  # both followers must be replicating normally
        if progress.mode is not ReplicationMode.REPLICATE or progress.needs_probe:
            return False
    if core.spare_due is None and core.commit < last_index:
        core.spare_due = core.now_ns + LATE_NS, last_index
    return True


def end(core: RaftCore) -> None:
    """Stop treating a follower as the spare."""
    if core.spare is not None:
        core.dirty = True  # makes the leader send the spare what was held back
    core.spare = None
    core.spare_due = None
