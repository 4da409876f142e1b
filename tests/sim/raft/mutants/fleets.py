"""Mutants of placement, reassignment, node removal and partition creation."""

from __future__ import annotations

from cluster.catalogue.machine import Catalogue
from cluster.placement import placer, rebalance
from cluster.placement.assignment import Assignment
from cluster.placement.rebalance import ClusterLoad
from node.raft_groups.reassignment import Reassigner
from node.replicas import Replicas
from tests.sim.raft.mutants.mutant import Layer, Mutant, edit

MUTANTS = (
    Mutant(
        "replica id reused",
        (),
        "Another replica of a group gets the id that one had before it.",
        (edit(Assignment.reassigned, ("next_replica=number,", "next_replica=self.next_replica,")),),
        Layer.FLEETS,
    ),
    Mutant(
        "replica deleted before reassignment completes",
        (),
        "A node deletes what it has of a group that is told to go elsewhere, and has not gone yet.",
        (edit(Catalogue.replica_is_gone, ("(*assignment.target, *assignment.leaving)", "assignment.target")),),
        Layer.FLEETS,
    ),
    Mutant(
        "reassignment completed too early",
        (),
        "The catalogue is told that a group has the wanted members before it has them.",
        (
            edit(
                Reassigner._matches_assignment,
                ("return same and not members.joint and group.members_committed", "return same or True"),
            ),
        ),
        Layer.FLEETS,
        ("join", "drain", "remove", "node dead"),
    ),
    Mutant(
        "node removed with its replicas",
        (),
        "A node that is to leave is removed at once: its replicas are still members, and nobody moves them.",
        (edit(Catalogue.is_removable, (" and not self._assignments.replicas_on(node.node_id)", "")),),
        Layer.FLEETS,
        ("remove", "join", "machine lost"),
    ),
    Mutant(
        "drained nodes keep their replicas",
        (),
        "Nodes that are to hand over count as good places for replicas and leaders.",
        (edit(ClusterLoad.__init__, ('if node.state == "active" and not node.dead', "if not node.dead")),),
        Layer.FLEETS,
        ("drain", "join"),
    ),
    Mutant(
        "added partitions not opened",
        (),
        "Nodes open a topic's partitions when it is made, and not those that come later.",
        (
            edit(
                Replicas._apply_change,
                ("case CreateTopic() | ResizeTopic() |", "case CreateTopic() |"),
            ),
        ),
        Layer.FLEETS,
        ("more partitions",),
    ),
    Mutant(
        "replicas not rebalanced",
        (),
        "A node that comes gets replicas of new groups only, whatever the others have.",
        (edit(rebalance._best_placement, ("chosen, reason = _best_swap(chosen, cluster)", "pass")),),
        Layer.FLEETS,
        ("join", "node dead", "drain", "activate", "other replicas"),
    ),
    Mutant(
        "rebalancing considers only the fullest node",
        (),
        "Of a group's nodes the one that has most is looked at, also when another one could give something.",
        (
            edit(
                rebalance._best_swap,
                (
                    "if not cluster.is_healthy(node):",
                    "if node != max(chosen, key=lambda each: cluster.loads[each].replicas):",
                ),
            ),
        ),
        Layer.FLEETS,
        ("join", "node dead", "machine lost", "other replicas"),
    ),
    Mutant(
        "leaders not rebalanced",
        (),
        "A group is led by the node that led it first, however much that leads besides.",
        (
            edit(
                rebalance._leader,
                ("if not gains:", "if True:"),
            ),
        ),
        Layer.FLEETS,
        ("join", "node dead", "drain", "activate"),
    ),
    Mutant(
        "racks count for new groups only",
        (),
        "Replicas that share a rack stay so when another rack has a node for them.",
        (
            edit(
                rebalance._rack_overlap_delta,
                ("return rack_counts", "return 0 if rack_counts.get(recipient.rack, 0) < here else rack_counts"),
            ),
        ),
        Layer.FLEETS,
        ("join", "node dead"),
    ),
    Mutant(
        "placement ignores racks",
        (),
        "Replicas go to the nodes that have least, whatever rack those are in, and are moved for no other reason.",
        (
            edit(placer._spread, ("rack_counts.get(load.rack, 0) if load.rack else 0", "0")),
            edit(
                rebalance._rack_overlap_delta,
                ("return rack_counts.get(recipient.rack, 0) - here if recipient.rack else 0", "return 0"),
            ),
        ),
        Layer.FLEETS,
        ("join", "node dead", "machine lost", "remove", "more partitions", "other replicas"),
    ),
    Mutant(
        "votes go to nodes that are down",
        (),
        "Neither the controller nor a group's leader looks at which of the new voters are up.",
        (
            edit(ClusterLoad.__init__, ("self.up = set(up)", "self.up = set(self._states)")),
            edit(Reassigner._step, ("voters == members.voters or self._confirm_majority(group, voters)", "True")),
        ),
        Layer.FLEETS,
        ("remove", "other replicas", "node dead"),
    ),
    Mutant(
        "voters ignore racks",
        (),
        "The catalogue keeps its voters although most of them share a rack.",
        (edit(rebalance._choose_voters, ("taken[racks[node]] if racks.get(node) else 0", "0")),),
        Layer.FLEETS,
        ("join",),
    ),
)
