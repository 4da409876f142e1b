"""Work that the Raft core accumulates for its driver, like etcd's Ready."""

from __future__ import annotations

from dataclasses import dataclass

from replication.machine.interface import Role
from replication.raft.membership import Membership
from replication.raft.messages import Message, SnapshotOffer


@dataclass(frozen=True, slots=True)
class RoleState:
    term: int
    role: Role
    leader: int
    """Replica id of the leader, or 0 if unknown."""
    ready: bool
    """Whether this replica is the leader and has applied the first entry of its term."""
    reason: str = ""
    """Why the replica was stopped, if `role` is FENCED."""


class Output:
    """Work for the driver. Any order is fine, except that messages to one target must stay in order.

    Log writes have already been issued. Messages that depend on a write appear only once it is durable.
    """

    __slots__ = (
        "checkpoint",
        "commit",
        "install",
        "lost_reads",
        "membership",
        "messages",
        "reads",
        "role_state",
        "to_load",
    )

    def __init__(self, commit: int = 0) -> None:
        self.messages: list[Message] = []
        self.to_load: list[tuple[int, int]] = []
        """(replica, first index) of entries to read for a follower and pass to `loaded`."""
        self.install: SnapshotOffer | None = None
        """A snapshot to fetch and install. The driver then calls `installed` or `install_failed`."""
        self.checkpoint = False
        """Whether to take a snapshot, because a follower needs one that covers damaged entries."""
        self.commit = commit
        """The commit index. The driver applies entries up to it and calls `applied`."""
        self.reads: list[tuple[int, int]] = []
        """(read id, log index) of linearizable reads that can be served once that index is applied."""
        self.lost_reads: list[int] = []
        """Ids from `RaftCore.read_index` of the reads that failed because leadership ended."""
        self.role_state: RoleState | None = None
        """The new role state, if it changed."""
        self.membership: Membership | None = None
        """The new effective membership, if it changed."""
