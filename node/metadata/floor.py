"""The floor: a node works only with peers, and in a cluster, that have the last release's feature level.

Rule: below the floor, a node runs only the catalogue's Raft group, which takes only the commands that lead up to
the floor. It opens no partition and serves no client. So no other code needs a branch for a lower level.
"""

from __future__ import annotations

from cluster.catalogue.machine import Catalogue
from cluster.model.commands import ActivateFeatures, Bootstrap, RegisterNode
from cluster.model.features import FLOOR, FLOOR_RELEASE
from replication.peers.peers import Peers

LeadsToFloor = Bootstrap | RegisterNode | ActivateFeatures
"""The only commands that are proposed below the floor."""

ADVICE = (
    f"a rolling upgrade starts only from {FLOOR_RELEASE}, so stop all nodes and start each with the new version"
)


def refuse_old_peers(catalogue: Catalogue, peers: Peers) -> None:
    """Refuse the processes that have registered with a release below the floor. A handshake does not show that."""
    for node in catalogue.nodes():
        if node.incarnation != 0 and node.features < FLOOR:
            reason = f"node {node.node_id} runs a release before {FLOOR_RELEASE}; {ADVICE}"
            peers.refuse_start(node.node_id, node.incarnation, reason)


def why_below_floor(catalogue: Catalogue) -> str:
    """Return why a cluster that an older release has created cannot serve yet, or ""."""
    if catalogue.features >= FLOOR or not catalogue.nodes_below(FLOOR):
        return ""
    return f"the cluster has feature level {catalogue.features}, and this version needs {FLOOR}; {ADVICE}"
