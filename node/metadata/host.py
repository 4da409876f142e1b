"""This node's place on its host, which may run several nodes as shards.

Each *shard* is a process with its own node id and data directory. A host's id is the node id of its first shard.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from cluster.catalogue.machine import Catalogue
from cluster.model.commands import SetShards
from node.metadata.service import JOIN_RETRY_MS, Metadata
from plait.wire.errors import BadRequest, PlaitError
from replication.runtime.environment import Clock


class Shard(Struct, frozen=True):
    number: int = 0
    """Shard 0 bootstraps or joins the cluster. The others join through it."""
    count: int = 1
    """How many shards the host should have. Those with higher numbers hand over their replicas and leave."""
    siblings: tuple[int, ...] = ()
    """The node ids of the host's other shards, as their data directories show."""
    native: str = ""
    """The client address that the host's shards share, if there are several."""


async def declare_shards(metadata: Metadata, shard: Shard, clock: Clock) -> None:
    """Record the host's shard count, if this is its first shard and the count has changed. Raises PlaitError."""
    this_node = metadata.catalogue.node(metadata.node_id)
    if this_node is None:
        return
    if this_node.shard != shard.number:
        raise BadRequest(
            f"this is the data directory of shard {this_node.shard} of host {this_node.host_id}, "
            f"not of shard {shard.number}; "
            "pass the host's directory to --data, and do not rename what is inside"
        )
    for other in metadata.catalogue.shards_of(this_node.node_id):
        # A shard beyond the new count must hand over its replicas. One that is missing from `siblings` cannot,
        # because its data directory is gone. `check_dispensable` raises if it had the only copy of a partition.
        if other.shard >= shard.count and other.node_id not in shard.siblings:
            metadata.catalogue.check_dispensable(other)
    is_unchanged = this_node.shards == shard.count and this_node.shared_native == shard.native
    if this_node.shard != 0 or is_unchanged:
        return
    while True:
        try:
            await metadata.submit(SetShards(this_node.node_id, shard.count, clock.wall_ms(), shard.native))
            return
        except PlaitError as error:
            if not error.retriable:
                raise
            await clock.sleep_ms(JOIN_RETRY_MS)


def other_hosts(catalogue: Catalogue, own: int, nodes: Iterable[int]) -> list[int]:
    """Return one of `nodes` for each host, except the host of node `own`.

    One node can stand for its host, because the host's shards share a clock and a disk.
    """
    node_by_host: dict[int, int] = {}
    host_of = catalogue.hosts_by_node()
    for node in nodes:
        node_by_host.setdefault(host_of.get(node, node), node)
    node_by_host.pop(catalogue.host_of(own), None)
    return list(node_by_host.values())
