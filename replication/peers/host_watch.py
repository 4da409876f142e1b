"""Decides which idle links need heartbeats, so that liveness costs frames per host and not per pair of shards.

Heartbeats always flow between the hosts' first shards, and between a first shard and its host's others. They carry
*doubts*: the nodes that are late or down. A doubt about a first shard extends to its whole host. Every other idle
link is quiet, unless there is a doubt about its peer, or about this host's first shard.

A doubt only makes a node listen for itself. No node is marked down on another's word, so a first shard that hangs
or exits takes no other shard with it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping


class HostWatch:
    def __init__(self, node_id: int, watch: Callable[[int], None]) -> None:
        """`watch` is called with each peer whose link may have begun to need heartbeats."""
        self.is_on = False
        """Whether links may be quiet."""
        self.first_shard = node_id
        self._node_id = node_id
        self._watch = watch
        self._host_of: Mapping[int, int] = {}
        self._shards: dict[int, list[int]] = {}  # by host
        self._late: set[int] = set()  # on this node's own links
        self._reported: dict[int, list[int] | None] = {}  # by the first shard that has these doubts
        self._doubts: set[int] = set()
        self._to_send: dict[int, list[int]] = {}  # a cache, by peer

    def set_hosts(self, host_of: Mapping[int, int]) -> None:
        """Give each node's first shard, once all nodes understand doubts."""
        if host_of is self._host_of:
            return
        self._host_of = host_of
        self._shards = {}
        for node, host in host_of.items():
            self._shards.setdefault(host, []).append(node)
        self.first_shard = host_of.get(self._node_id, self._node_id)
        self.is_on = self._node_id in host_of and len(self._shards) < len(host_of)
        self._reported = {node: doubts for node, doubts in self._reported.items() if node in host_of}
        self._update_doubts()

    def shards_beside(self, node: int) -> list[int]:
        """Return the nodes of a node's host, including it."""
        return self._shards[self._host_of[node]] if node in self._host_of else [node]

    def is_first_shard(self, node: int) -> bool:
        return self._host_of.get(node, node) == node

    def always_watches(self, node: int) -> bool:
        if not self.is_on or node not in self._host_of or node == self.first_shard:
            return True
        return self._node_id == self.first_shard and self._host_of[node] in (node, self._node_id)

    def must_watch(self, node: int) -> bool:
        if self.always_watches(node):
            return True
        return not self._doubts.isdisjoint((node, self._host_of[node], self.first_shard))

    def set_late(self, node: int, is_late: bool) -> None:
        if is_late == (node in self._late):
            return
        if is_late:
            self._late.add(node)
        else:
            self._late.remove(node)
        self._update_doubts()

    def on_doubts(self, sender: int, doubts: list[int] | None) -> None:
        """Take in a heartbeat's doubts. A sender that gives None has just started, and vouches for no node."""
        if not (self.always_watches(sender) and self.is_first_shard(sender)):
            doubts = []
        if doubts == self._reported.get(sender, []):
            return
        if doubts == []:
            del self._reported[sender]
        else:
            self._reported[sender] = doubts
        self._update_doubts()

    def doubts_for(self, peer: int) -> list[int]:
        if peer not in self._to_send:
            self._to_send[peer] = self._select_doubts(peer)
        return self._to_send[peer]

    def _select_doubts(self, peer: int) -> list[int]:
        if self._node_id != self.first_shard or not self.always_watches(peer):
            return []
        if not self.is_first_shard(peer):
            return sorted(self._doubts)
        on_either_host = [*self.shards_beside(self._node_id), *self.shards_beside(peer)]
        return sorted(self._late.intersection(on_either_host))

    def _update_doubts(self) -> None:
        if not self.is_on:
            return
        doubts = set(self._late)
        for sender, reported in self._reported.items():
            doubts |= self._meaning_of(sender, reported)
        added = doubts - self._doubts
        self._doubts = doubts
        self._to_send.clear()
        for node in sorted(added):
            for affected in self._affected_by(node):
                self._watch(affected)

    def _meaning_of(self, sender: int, reported: list[int] | None) -> set[int]:
        if reported is None:
            return {sender}
        if sender == self.first_shard:
            return set(reported)
        here = set(self.shards_beside(self._node_id))
        doubts = set(reported) - here
        if here.intersection(reported) - self._late:  # a shard here works, so its link to the sender is broken
            doubts.add(sender)
        return doubts

    def _affected_by(self, doubted: int) -> list[int]:
        if doubted == self.first_shard:
            return list(self._host_of)
        return self.shards_beside(doubted) if self.is_first_shard(doubted) else [doubted]
