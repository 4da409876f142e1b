"""Chooses the shard that stores a Raft group on each host.

Placement then sees one node per host, so it never puts two replicas on a host. The choice ignores load. Hosts with
equally many shards therefore agree, and each shard replicates with few peers, which keeps its batches full.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import cycle, islice
from math import lcm

from cluster.model.nodes import Node

_GOLDEN_RATIO = 0x9E3779B9
"""As a fraction of 2**32."""


def shard_number(first_group: int, partition: int, shards: int) -> int:
    """Return the shard of a partition, given the Raft group of its topic's first partition.

    A topic's partitions take the shards in turn, and so do consecutive queues. Each round of queues starts at
    another shard, or queues that alternate with their dead-letter queues would use only every second one.
    """
    start = (first_group // shards * _GOLDEN_RATIO % 2**32 * shards) >> 32
    return (start + first_group + partition) % shards


class Hosts:
    """The nodes of each host."""

    def __init__(self, nodes: Iterable[Node], up: Collection[int]) -> None:
        self._host_of: dict[int, int] = {}
        self._staying: dict[int, list[Node]] = {}
        self._usable: dict[int, list[Node]] = {}
        self._by_number: dict[tuple[int, int], list[Node]] = {}  # the usable ones, by host and shard
        for node in nodes:
            self._host_of[node.node_id] = node.host_id
            if node.state != "leaving":
                self._staying.setdefault(node.host_id, []).append(node)
                if node.node_id in up and not node.dead:
                    self._usable.setdefault(node.host_id, []).append(node)
                    self._by_number.setdefault((node.host_id, node.shard), []).append(node)

    def choose(self, first_group: int, partition: int, current: Iterable[int] = ()) -> Mapping[int, int]:
        """Return the node for a partition's replica on each host, by host. `current` lists its replicas' nodes."""
        return dict(self._choose(first_group, partition, set(current)))

    def choose_new(self, first_group: int, partitions: range) -> Iterator[tuple[int, ...]]:
        """Yield the nodes that `choose` returns for each new partition, at a fraction of its cost."""
        by_host = [cycle(self._period(host, first_group, partitions)) for host in self._staying]
        return islice(zip(*by_host, strict=True), len(partitions))

    def host_of(self, node: int) -> int:
        return self._host_of.get(node, node)

    def _choose(self, first_group: int, partition: int, current: set[int]) -> Iterator[tuple[int, int]]:
        for host, staying in self._staying.items():
            choices = self._choices(host, shard_number(first_group, partition, staying[0].shards), current)
            yield host, choices[shard_number(first_group, partition, len(choices))].node_id

    def _period(self, host: int, first_group: int, partitions: range) -> list[int]:
        """Return a host's nodes for the first of `partitions`, up to where they repeat."""
        shards = self._staying[host][0].shards
        in_turn = [
            self._choices(host, shard_number(first_group, each, shards), ()) for each in partitions[:shards]
        ]
        length = lcm(shards, *map(len, in_turn))
        return [
            choices[shard_number(first_group, partition, len(choices))].node_id
            for partition, choices in zip(partitions[:length], cycle(in_turn))
        ]

    def _choices(self, host: int, number: int, current: Collection[int]) -> list[Node]:
        if (host, number) in self._by_number:
            return self._by_number[host, number]
        staying = self._staying[host]
        usable = self._usable.get(host, [])
        held = [node for node in staying if node.node_id in current]
        return (
            [node for node in held if not node.dead]  # a shard that restarts keeps its replicas
            or usable
            or held
            or [node for node in staying if node.shard == number]
            or staying
        )
