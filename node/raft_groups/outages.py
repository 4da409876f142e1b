"""Distinguishes the partitions whose nodes are down from those that only this node cannot reach.

Only in the second case would clients be better off on another node. While a peer is unreachable, this node asks a
few random hosts whether they reach it. Once one does, it asks all hosts. A host that reaches every such peer is a
*bridge*. This node hands its leaderships to the bridges (preferred_leader.py).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

import structlog

from cluster.catalogue.machine import METADATA_GROUP, Catalogue
from replication.peers.channels import ReceivedResponse, Response
from replication.peers.peers import Peers
from replication.runtime.actor import Actor, ActorScheduler
from replication.runtime.environment import NS_PER_MS
from replication.runtime.peer_messages import Message
from replication.runtime.promise import Promise, resolved

_logger = structlog.get_logger("plait.node")

CHANNEL = "reach"
HOSTS_ASKED = 4
ASK_MS = 1_000
"""Interval and timeout of the requests."""
AGREEING_ANSWERS = 5
"""How many of a peer's answers in a row must name a node before it counts as reachable from there.

One is not enough, because nodes do not all notice a loss or a return at the same moment.
"""
BRIDGE_ANSWERS = 3
"""Like AGREEING_ANSWERS, for choosing bridges. It is lower, because a needless leadership transfer is harmless."""


class NodeList(Message):
    """A request lists nodes, and its response those that the peer reaches. An empty request asks about all.

    On the wire, the message's head is this list itself, and not a list of fields.
    """

    nodes: list[int]

    def to_head(self) -> list[Any]:
        return self.nodes

    @classmethod
    def from_head(cls, head: list[Any]) -> NodeList:
        return cls(head)


class Outages(Actor):
    def __init__(self, scheduler: ActorScheduler, peers: Peers, catalogue: Catalogue) -> None:
        super().__init__(scheduler, "outages")
        self._peers = peers
        self._catalogue = catalogue
        self._answers: dict[int, dict[int, int]] = {}
        """`_answers[peer][node]` counts how often in a row `peer` has said that it reaches `node`.

        It has only nodes that this node cannot reach, and only peers that reach at least one of them.
        """
        self.bridges: set[int] = set()
        """The nodes of the hosts that are bridges. Empty unless a peer reaches a node that this one cannot."""
        self.on_bridges: Callable[[], None] = lambda: None
        """Called when `bridges` changes."""
        self._bridges_changed_ns: int | None = None  # when `bridges` last changed
        peers.serve(CHANNEL, self._serve)
        peers.on_node.append(self._node_changed)

    def unreachable_nodes(self) -> list[int]:
        return self._peers.down_among(self._catalogue.hosts_by_node())

    def unavailable(self, groups: Sequence[int]) -> list[int]:
        """Return the indexes of the Raft groups in which most voters are unreachable or hung."""
        down = self._down()
        if not down:
            return []
        return [index for index, group in enumerate(groups) if self._lacks_majority(group, down)]

    def name_of(self, group: int) -> str:
        return partition_name(self._catalogue, group)

    def lost_majority(self, group: int) -> str:
        """Return the text for an error if a group cannot elect a leader, or "" if it may."""
        assignment = self._catalogue.assignment(group)
        down = self._down()
        if assignment is None or not self._lacks_majority(group, down):
            return ""
        missing = [f"node {node}" for node in sorted(assignment.voters.values()) if node in down]
        return f"no majority of its replicas is reachable (down: {', '.join(missing)})"

    def skippable(self, groups: Sequence[int]) -> list[int]:
        """Return the indexes of the groups that a request may skip: the unavailable ones, unless that is all."""
        indexes = self.unavailable(groups) if len(groups) > 1 else []
        return indexes if len(indexes) < len(groups) else []

    def is_offline(self, group: int) -> bool:
        """Return whether a group is unavailable, and no other node would serve a client better."""
        if not self.unavailable([group]):
            return False
        if self.unavailable([METADATA_GROUP]):  # this node may be the one that is cut off
            return False
        return not self.is_served_elsewhere(group)

    def is_served_elsewhere(self, group: int) -> bool:
        """Return whether a group is unavailable here, while a peer reaches most of its voters."""
        reached: set[int] = set()
        for counts in self._answers.values():
            reached.update(node for node, count in counts.items() if count >= AGREEING_ANSWERS)
        if not reached or not self.unavailable([group]):
            return False
        return not self._lacks_majority(group, self._down() - reached)

    def lacked_link_since(self, time_ns: int) -> bool:
        """Return whether, at any time after `time_ns`, this node lacked a link that other nodes had."""
        return bool(self.bridges) or (self._bridges_changed_ns is not None and self._bridges_changed_ns > time_ns)

    def handle(self, messages: list[Any]) -> None:
        """Ask peers about the unreachable nodes. An alarm repeats this every ASK_MS while there are any."""
        unreachable = self.unreachable_nodes()
        if not unreachable:
            self._answers.clear()
            self._update_bridges()  # a node that is removed while it is down causes no `_node_changed`
            return
        for peer in self._peers_to_ask():
            call = self._peers.call(peer, CHANNEL, NodeList(unreachable).to_head(), timeout_ms=ASK_MS)
            call.then(partial(self._on_answer, peer))
        self._schedule()

    def _peers_to_ask(self) -> list[int]:
        """Choose a node on each host to ask.

        The shard with the same number as this one is preferred, since the two have the same Raft groups.
        """
        own = self._catalogue.node(self._peers.identity.node_id)
        own_shard = own.shard if own is not None else 0
        host_of = self._catalogue.hosts_by_node()
        up = set(self._peers.nodes_up())
        by_host: dict[int, int] = {}
        for node in self._catalogue.nodes():
            host = host_of[node.node_id]
            if node.node_id in up and (host not in by_host or node.shard == own_shard):
                by_host[host] = node.node_id
        peers = sorted({*by_host.values(), *self._answers})
        # Ask all hosts once any peer reaches a node that this one cannot.
        if self._answers or len(peers) <= HOSTS_ASKED:
            return peers
        return self._peers.environment.random.sample(peers, HOSTS_ASKED)

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        up = self._peers.nodes_up()
        asked = NodeList.from_head(head).nodes
        reached = sorted(set(asked).intersection(up)) if asked else up
        return resolved(NodeList(reached).to_response())

    def _on_answer(self, peer: int, answer: Promise[ReceivedResponse]) -> None:
        before = self._answers.pop(peer, {})
        if answer.error is None:
            head, _ = answer.result()
            reached = set(NodeList.from_head(head).nodes).intersection(self.unreachable_nodes())
            if reached:
                self._answers[peer] = {node: before.get(node, 0) + 1 for node in reached}
        if before or peer in self._answers:
            self._update_bridges()

    def _update_bridges(self) -> None:
        reached_by: dict[int, set[int]] = {}  # maps a peer to the nodes that it reaches and this node does not
        reached_by_any: set[int] = set()  # the union of those; a bridge must reach them all
        for peer, counts in self._answers.items():
            confirmed = [node for node, count in counts.items() if count >= BRIDGE_ANSWERS]
            reached_by[peer] = {node for node in confirmed if not self._peers.is_up(node)}
            reached_by_any |= reached_by[peer]
        hosts = {
            self._catalogue.host_of(peer)
            for peer, nodes in reached_by.items()
            if nodes and nodes == reached_by_any
        }
        bridges = {shard.node_id for host in hosts for shard in self._catalogue.shards_of(host)}
        if bridges != self.bridges:
            self.bridges = bridges
            self._bridges_changed_ns = self.scheduler.clock.monotonic_ns()
            if bridges:
                _logger.warning(
                    "no link to nodes that others reach", nodes=sorted(reached_by_any), via=sorted(bridges)
                )
            self.on_bridges()

    def _node_changed(self, node: int, up: bool) -> None:
        self._answers.pop(node, None)
        self._update_bridges()
        if self.alarm_ns is None:
            self._schedule()

    def _schedule(self) -> None:
        self.scheduler.alarm(self.scheduler.clock.monotonic_ns() + ASK_MS * NS_PER_MS, self, None)

    def _down(self) -> set[int]:
        return {*self.unreachable_nodes(), *self._peers.withdrawn}

    def _lacks_majority(self, group: int, down: Collection[int]) -> bool:
        """Return whether most of a group's voters are down. Return False while a move changes the voters."""
        assignment = self._catalogue.assignment(group)
        return assignment is not None and not assignment.is_moving and not assignment.has_majority_without(down)


def partition_name(catalogue: Catalogue, group: int) -> str:
    if group == METADATA_GROUP:
        return "catalogue"
    partition = catalogue.partition_of(group)
    if partition is None:
        return f"group {group}"
    topic, number = partition
    return f"{topic.name}/{number}"
