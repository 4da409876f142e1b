"""Routes one replica's Raft messages to nodes, reports when it is idle and asks permission to start elections."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

from replication.machine.interface import Role
from replication.raft.core import RaftCore
from replication.raft.elections import may_campaign
from replication.raft.membership import Membership
from replication.raft.messages import Message


class Links(Protocol):
    """The peer network operations that a Raft group uses. Implemented by `Peers`."""

    def send(self, group_id: int, node_id: int, message: Message) -> None:
        """Send a Raft message without blocking. Delivery is not guaranteed."""

    def is_slow(self, node_id: int, since_ns: int) -> bool:
        """Return whether a node is connected, but what it sent after a time may not have been read yet."""

    def on_quiesced(self, group: int, term: int, leader_node: int, follower_nodes: Iterable[int]) -> None:
        """Record that an idle replica stopped its heartbeats. A leader also lists its idle followers' nodes."""

    def on_woken(self, group: int) -> None:
        """Record that an idle replica resumed its heartbeats and timers."""

    def may_campaign(self, group: int, on_granted: Callable[[], None]) -> bool:
        """Return whether the group may start an election now. If too many are running, call `on_granted` later."""

    def end_campaign(self, group: int) -> None:
        """Stop counting the group against the node's limit on concurrent elections."""


class GroupTransport:
    """Connects one replica to its peers. Sends nothing if `links` is None."""

    __slots__ = ("_campaigning", "_group", "_links", "_nodes", "_on_slot", "_quiesced", "awaiting_slot")

    def __init__(self, group: int, links: Links | None, on_slot: Callable[[], None]) -> None:
        """`on_slot` is called when a replica held back by the limit on concurrent elections may start one."""
        self.awaiting_slot = False
        """Whether the replica's election is held back by the node's limit on concurrent elections."""
        self._group = group
        self._links = links
        self._on_slot = on_slot
        self._nodes: dict[int, int] = {}  # node id by replica id
        self._quiesced = False  # as last reported to the links
        self._campaigning = False  # holds or awaits a campaign slot

    def node(self, replica: int) -> int:
        """Return the node that hosts `replica`, or 0 if unknown."""
        return self._nodes.get(replica, 0)

    def replicas_on(self, node: int) -> Iterator[int]:
        return (replica for replica, node_id in list(self._nodes.items()) if node_id == node)

    def record_sender(self, replica: int, node: int) -> None:
        self._nodes[replica] = node

    def update_members(self, membership: Membership) -> None:
        """Record the members' nodes. Former members are kept because they may still need messages."""
        self._nodes.update(membership.members())

    def send(self, message: Message) -> None:
        """Send a message, or drop it if the target's node is unknown."""
        node = self._nodes.get(message.target)
        if node is not None and self._links is not None:
            self._links.send(self._group, node, message)

    def report_state(self, core: RaftCore, failed: bool) -> None:
        """Tell the peer links when this replica's election has ended, and when it goes idle or wakes up."""
        links = self._links
        if links is None:
            return
        if self._campaigning and (core.leader or failed or not may_campaign(core)):
            self._campaigning = self.awaiting_slot = False
            links.end_campaign(self._group)
        if core.asleep is self._quiesced:
            return
        self._quiesced = core.asleep
        if not core.asleep:
            links.on_woken(self._group)
        elif core.role is Role.LEADER:
            nodes = [progress.node for progress in core.progress.values() if progress.asleep]
            links.on_quiesced(self._group, core.term, core.membership.members()[core.replica], nodes)
        else:
            links.on_quiesced(self._group, core.term, self.node(core.leader), ())

    def leader_is_slow(self, core: RaftCore) -> bool:
        """Return whether a follower's leader seems silent only because all messages from its node are late."""
        if self._links is None or core.leader in (0, core.replica):
            return False
        return self._links.is_slow(self.node(core.leader), core.heard_ns)

    def may_campaign(self, core: RaftCore) -> bool:
        """Return False if the replica has to wait because too many elections are running on this node."""
        if self._links is not None and core.role is Role.FOLLOWER and may_campaign(core):
            self._campaigning = True
            self.awaiting_slot = not self._links.may_campaign(self._group, self._slot_granted)
        return not self.awaiting_slot

    def _slot_granted(self) -> None:
        self.awaiting_slot = False
        self._on_slot()
