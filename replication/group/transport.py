"""Per-replica transport: routes Raft messages to nodes, reports quiescence and requests campaign slots."""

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

    def asleep(self, group: int, term: int, leader_node: int, follower_nodes: Iterable[int]) -> None:
        """Record that a replica has quiesced. A leader also passes the nodes of its quiesced followers."""

    def awake(self, group: int) -> None:
        """Record that a replica is no longer quiesced."""

    def may_campaign(self, group: int, turn: Callable[[], None]) -> bool:
        """Try to take a campaign slot. If none is free, return False and call back when one is."""

    def campaign_over(self, group: int) -> None:
        """Release the group's campaign slot or its place in the queue."""


class Voice:
    """Connects one replica to its peers. Sends nothing if `links` is None."""

    __slots__ = ("_campaigns", "_group", "_links", "_nodes", "_slept", "_turn", "in_line")

    def __init__(self, group: int, links: Links | None, turn: Callable[[], None]) -> None:
        """Create the transport. `on_slot` is called when a queued replica may campaign."""
        self.in_line = False
        """Whether the replica is waiting for a campaign slot. Its timer is suspended meanwhile."""
        self._group = group
        self._links = links
        self._turn = turn
        self._nodes: dict[int, int] = {}  # node id by replica id
        self._slept = False  # as last reported to the links
        self._campaigns = False  # holds or awaits a campaign slot

    def node(self, replica: int) -> int:
        """Return the node that hosts `replica`, or 0 if unknown."""
        return self._nodes.get(replica, 0)

    def replicas_on(self, node: int) -> Iterator[int]:
        """Return the replicas known to be on `node`."""
        return (replica for replica, place in list(self._nodes.items()) if place == node)

    def heard(self, replica: int, node: int) -> None:
        """Record which node a replica's message came from."""
        self._nodes[replica] = node

    def learn(self, membership: Membership) -> None:
        """Record the members' nodes. Former members are kept because they may still need messages."""
        self._nodes.update(membership.members())

    def send(self, message: Message) -> None:
        """Send a message, or drop it if the target's node is unknown."""
        node = self._nodes.get(message.target)
        if node is not None and self._links is not None:
            self._links.send(self._group, node, message)

    def tell(self, core: RaftCore, failed: bool) -> None:
        """Report the end of a campaign and any change in quiescence to the peer links."""
        links = self._links
        if links is None:
            return
        if self._campaigns and (core.leader or failed or not may_campaign(core)):
            self._campaigns = self.in_line = False
            links.campaign_over(self._group)
        if core.asleep is self._slept:
            return
        self._slept = core.asleep
        if not core.asleep:
            links.awake(self._group)
        elif core.role is Role.LEADER:
            nodes = [progress.node for progress in core.progress.values() if progress.asleep]
            links.asleep(self._group, core.term, core.membership.members()[core.replica], nodes)
        else:
            links.asleep(self._group, core.term, self.node(core.leader), ())

    def may_campaign(self, core: RaftCore) -> bool:
        """Return whether the Raft core may tick now. A tick that starts an election needs a campaign slot."""
        if self._links is not None and core.role is Role.FOLLOWER and may_campaign(core):
            self._campaigns = True
            self.in_line = not self._links.may_campaign(self._group, self._its_turn)
        return not self.in_line

    def _its_turn(self) -> None:
        self.in_line = False
        self._turn()
