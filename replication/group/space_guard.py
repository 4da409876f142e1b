"""Keeps a follower from filling its disk with messages, so that the node can still free space and start.

A follower that refuses an append or a snapshot falls behind, and its leader sends them again later. It still
stores entries without messages, such as acks and purges, unless a refused entry comes before them.

Rule: a follower refuses nothing that its group needs for a commit, as long as it can write at all.
"""

from __future__ import annotations

from collections.abc import Callable

from replication.raft.core import RaftCore
from replication.raft.messages import Append, SnapshotOffer
from replication.raft.quorum import has_quorum


class SpaceGuard:
    """Shared by a node's Raft groups. The node keeps the fields up to date."""

    def __init__(self) -> None:
        self.is_nearly_full = False
        self.is_full = False
        """Whether the WAL cannot get its next file, or cannot be flushed."""
        self.has_space: Callable[[int], bool] = lambda node: True
        """Returns whether another node still stores messages."""
        self.behind: dict[int, None] = {}
        """The groups that have refused something since the node last took this set."""

    def refuses(self, group: int, core: RaftCore, message: Append | SnapshotOffer) -> bool:
        """Return whether a replica on a nearly full disk must ignore its leader's message."""
        if isinstance(message, Append):
            new_entries = (entry for entry in message.entries if entry.index > core.log.last_index)
            if not any(entry.record_count for entry in new_entries):
                return False
            is_committed = message.commit > core.log.last_index
        else:
            is_committed = True
        is_refused = self._others_can_commit(core) or (self.is_full and is_committed)
        if is_refused:
            self.behind[group] = None
        return is_refused

    def _others_can_commit(self, core: RaftCore) -> bool:
        nodes = core.membership.members()

        def stores_entries(voter: int) -> bool:
            return voter != core.replica and nodes[voter] not in core.down and self.has_space(nodes[voter])

        # A new replica knows no members yet, and no commit waits for it.
        return not nodes or has_quorum(core.membership.voter_sets(), stores_entries)
