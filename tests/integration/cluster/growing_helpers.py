"""What test_growing.py shares with other tests."""

from __future__ import annotations

from node.node import Node
from node.partition.actor import Partition
from tests.integration.clusters import until
from tests.integration.fleets import Fleet


def group_of(node: Node, name: str, partition: int = 0) -> int:
    topic = node.metadata.catalogue.topic(name)
    assert topic is not None
    return topic.groups[partition]


def replica(node: Node, group: int) -> Partition | None:
    return node.replicas._by_group.get(group)


async def all_have(fleet: Fleet, name: str, end: int, nodes: list[int]) -> None:
    """Until these nodes' replicas have applied everything up to `end`."""

    def look() -> bool:
        found = {node.node_id: replica(node, group_of(node, name)) for node in fleet.nodes}
        return all((each := found.get(node)) is not None and each.state.next_offset == end for node in nodes)

    await until(look)
