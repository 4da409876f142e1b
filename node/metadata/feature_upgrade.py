"""Raise the cluster's feature level once every node supports it.

After the last older node is upgraded or removed, the catalogue's leader commits ActivateFeatures. The catalogue
then rejects older nodes, so no node ever sees a log entry that it cannot read.

A cluster below the floor serves no client (floor.py). It waits only for a majority of the catalogue's voters, so
that a lost node cannot keep it down.
"""

from __future__ import annotations

from typing import Any

from cluster.catalogue.machine import Catalogue
from cluster.model.commands import (
    ActivateFeatures,
    ActivateWithoutOldNodes,
    RegisterNode,
    decode_command,
    encode_command,
)
from cluster.model.features import FEATURES, FLOOR
from node.raft_groups.command_replica import CommandReplica
from replication.runtime.actor import Actor, ActorScheduler

CHECK_INTERVAL_MS = 50
"""Interval between checks until the new feature level is committed."""


class FeatureUpgrader(Actor):
    """Enables new features once all nodes run a version that supports them. Runs on the catalogue leader."""

    def __init__(self, scheduler: ActorScheduler, catalogue: Catalogue, replica: CommandReplica) -> None:
        super().__init__(scheduler, "upgrading")
        self._catalogue = catalogue
        self._replica = replica

    def reconcile(self) -> None:
        """Schedule a check of whether all nodes now support a higher feature level."""
        if self._replica.ready and not self._scheduled:
            self.post(None, always=True)

    def handle(self, messages: list[Any]) -> None:
        activation = self._due_activation() if self._replica.ready else None
        if activation is None:
            return
        # An older node cannot apply the activation, so never propose it while a registration is in flight.
        in_flight = map(decode_command, self._replica.in_flight)
        if not any(isinstance(command, RegisterNode | ActivateFeatures) for command in in_flight):
            self._replica.submit(encode_command(activation))
        self.scheduler.alarm(self.scheduler.clock.monotonic_ns() + CHECK_INTERVAL_MS * 1_000_000, self, None)

    def _due_activation(self) -> ActivateFeatures | None:
        catalogue = self._catalogue
        supported = catalogue.features_supported
        now_ms = self.scheduler.clock.wall_ms()
        if supported >= FLOOR:
            return ActivateFeatures(supported, now_ms) if supported > catalogue.features_used else None
        if catalogue.only_old_nodes_lack(FEATURES, FLOOR) and self._has_upgraded_majority():
            return ActivateWithoutOldNodes(FEATURES, now_ms, FLOOR)
        return None

    def _has_upgraded_majority(self) -> bool:
        upgraded = {node.node_id for node in self._catalogue.nodes() if node.features >= FEATURES}
        group = self._replica.group
        return group is not None and group.has_quorum(upgraded.__contains__)
