"""Applies the commands that add, change and remove nodes."""

from __future__ import annotations

from cluster.catalogue.machine import METADATA_GROUP, Catalogue
from cluster.model.commands import AddNode, AddShard, ChangeNode, RegisterNode, RemoveNode, SetLiveness, SetShards
from cluster.model.nodes import Node
from cluster.placement.assignment import Placement
from plait.common.plural import plural
from plait.wire.errors import LAST_ACTIVE_NODE, BadRequest, Unavailable


def register(catalogue: Catalogue, command: RegisterNode) -> Node:
    existing = catalogue.node_table.check_registration(command)
    if existing is not None:  # a repeated command
        return existing
    _check_feature_level(catalogue, command.features)
    registered_ms = catalogue.bump_version(command.log_time_ms)
    node = catalogue.node_table.register(command, registered_ms)
    _add_metadata_learner(catalogue, node)
    return node


def add(catalogue: Catalogue, command: AddNode) -> Node:
    existing = catalogue.node_table.by_disk(command.disk)
    if existing is not None:
        return existing
    _check_feature_level(catalogue, command.features)
    # The new shard replaces any earlier shard with its number, whose data is then lost.
    if isinstance(command, AddShard):
        for earlier in catalogue.shards_of(command.host):
            if earlier.shard == command.shard:
                catalogue.check_dispensable(earlier)
    # The table can refuse the node, so the version is bumped only afterwards. The node gets the new time.
    node = catalogue.node_table.add(command, max(catalogue.log_time_ms, command.log_time_ms))
    catalogue.bump_version(command.log_time_ms)
    _add_metadata_learner(catalogue, node)
    return node


def set_shards(catalogue: Catalogue, command: SetShards) -> Node:
    first_shard = catalogue.node_table.with_shards(command)
    catalogue.bump_version(command.log_time_ms)
    return catalogue.node_table.put_host(first_shard)


def change_state(catalogue: Catalogue, command: ChangeNode) -> Node:
    node = catalogue.node_table.with_state(command)  # a changed copy, which is not stored yet
    existing = catalogue.node_table.find(node.node_id)
    if node == existing:
        return existing
    others = [host for host in catalogue.hosts() if host.state == "active" and host.node_id != node.node_id]
    if node.state != "active" and not others:
        raise Unavailable(
            f"node {node.node_id} is the last active node; nothing was changed: add a node to take "
            "over its replicas first",
            reason=LAST_ACTIVE_NODE,
        )
    catalogue.bump_version(command.log_time_ms)
    return catalogue.node_table.put_host(node)


def set_liveness(catalogue: Catalogue, command: SetLiveness) -> Node:
    node = catalogue.node_table.with_liveness(command)
    if node != catalogue.node_table.get(command.node_id):
        catalogue.bump_version(command.log_time_ms)
        catalogue.node_table.put(node)
    return node


def remove(catalogue: Catalogue, command: RemoveNode) -> Node:
    node = catalogue.node_table.find(command.node_id)
    if not catalogue.is_removable(node):
        raise Unavailable(
            f"node {node.node_id} still has {plural(catalogue.assignments.replicas_on(node.node_id), 'replica')} "
            "or is not leaving; it was not removed"
        )
    catalogue.bump_version(command.log_time_ms)
    catalogue.node_table.remove(node.node_id)
    return node


def _add_metadata_learner(catalogue: Catalogue, node: Node) -> None:
    """Add a node to the metadata Raft group as a non-voting member. The controller may promote it later."""
    assignment = catalogue.assignments.get(METADATA_GROUP)
    assert assignment is not None, "the metadata group is assigned at bootstrap"
    if assignment.replica_on(node.node_id) is None:
        places = [*assignment.placements, Placement(node.node_id, votes=False)]
        # With `numbered`, the new replica's id is its node's id.
        catalogue.assignments.put(METADATA_GROUP, assignment.reassigned(places, numbered=True))


def _check_feature_level(catalogue: Catalogue, features: int) -> None:
    if features < catalogue.features_used:
        raise BadRequest(
            f"this node supports feature level {features}, but the cluster uses "
            f"{catalogue.features_used}; upgrade it to the version the other nodes run"
        )
