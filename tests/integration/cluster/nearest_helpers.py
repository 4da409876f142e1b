"""What test_nearest.py shares with other tests."""

from __future__ import annotations

from node.node import Node


def address_of(node: Node) -> str:
    """The node's advertised client address."""
    found = node.metadata.catalogue.node(node.node_id)
    assert found is not None
    return found.native
