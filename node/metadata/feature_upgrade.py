"""Has the cluster use what is new as soon as all its nodes know it.

    the last older node is started anew, or leaves ──> UseFeatures ──> each node's catalogue ──> used there
                                                                            └──> lets no older node in

So it is certain, before anything new comes into the log of a partition, that no node will ever meet it that cannot
read it. One per node; works on the one that leads the catalogue. It keeps nothing: whoever leads next looks anew.
"""

from __future__ import annotations

from typing import Any

from cluster.catalogue.machine import Catalogue
from cluster.model.commands import RegisterNode, UseFeatures, decode_command, encode_command
from cluster.model.features import AGREED_FEATURE
from node.groups.command_replica import CommandedReplica
from replication.runtime.actor import Actor, Host

LOOK_AGAIN_MS = 50
"""Time between two looks until the catalogue says it."""


class Upgrading(Actor):
    """See above."""

    def __init__(self, host: Host, catalogue: Catalogue, replica: CommandedReplica) -> None:
        """`replica`: this node's, of the catalogue."""
        super().__init__(host, "upgrading")
        self._catalogue = catalogue
        self._replica = replica

    def look(self) -> None:
        """Nodes have come or gone, or this one may lead the catalogue now."""
        if self._replica.ready and not self._scheduled:
            self.post(None, always=True)

    def handle(self, messages: list[Any]) -> None:
        """Have the catalogue say what all nodes know, if it does not yet."""
        known = self._catalogue.features_known
        if not self._replica.ready or known < AGREED_FEATURE or known <= self._catalogue.features_used:
            return
        # older nodes stop at this command: one whose start is under way must not find it behind that in the log
        under_way = map(decode_command, self._replica.under_way)
        if not any(isinstance(command, RegisterNode | UseFeatures) for command in under_way):
            self._replica.submit(encode_command(UseFeatures(known, self.host.clock.wall_ms())))
        self.host.alarm(self.host.clock.monotonic_ns() + LOOK_AGAIN_MS * 1_000_000, self, None)
