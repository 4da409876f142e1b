"""Cluster administration: status, node states and cluster-wide settings."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import convert
from msgspec.structs import replace

from cluster.catalogue.replica_plans import ReplicaPlans, describe_down
from node.advice import Advice
from node.broker.admin.advice import advise, without_majority
from node.broker.results import ClusterStatus, SettingInfo
from node.broker.service import BrokerContext, BrokerService, spawned
from node.comparison.comparer import Comparer
from node.comparison.results import ComparisonProgress
from node.monitoring.status import StatusService
from node.raft_groups.outages import partition_name
from plait.wire.errors import InUse
from replication.runtime.promise import Promise


class ClusterAdmin(BrokerService):
    """Manages the cluster (`Broker.cluster`)."""

    def __init__(self, context: BrokerContext, status: StatusService, comparer: Comparer) -> None:
        super().__init__(context)
        self._status = status
        self._comparer = comparer

    @spawned("status")
    async def status(self) -> ClusterStatus:
        status = convert(await self._status.cluster(), ClusterStatus)
        return replace(status, advice=list(advise(status)))

    def public_advice(self) -> list[Advice]:
        """Return what any user may learn: whether publishing has stopped."""
        lacks_majority = self._metadata.lacks_quorum()
        return [without_majority(self._catalogue.host_of(self._metadata.node_id))] if lacks_majority else []

    def compare(self, request: int, keep: Mapping[str, int]) -> Promise[ComparisonProgress]:
        """See `Comparer.progress`."""
        return self._spawn("compare", self._comparer.progress(request, keep))

    @spawned("change node")
    async def change_node(self, node_id: int, state: str) -> None:
        """Set a host's state: "active", "draining" (hand over its replicas) or "leaving" (drain, then remove)."""
        if state == "leaving" and self._missing_nodes():
            await self._metadata.read_barrier()  # brings this node's catalogue up to date
            self._check_removal(self._catalogue.host_of(node_id))
        await self._metadata.change_node(node_id, state)

    @spawned("settings")
    async def settings(self) -> list[SettingInfo]:
        await self._metadata.read_barrier()
        return convert(self._catalogue.shared_settings.describe(), list[SettingInfo])

    @spawned("change settings")
    async def change_settings(self, values: Mapping[str, Any], reset: Sequence[str]) -> list[SettingInfo]:
        """Apply `values`, restore the defaults of the settings named in `reset`, and return all settings.

        If any is invalid, the promise fails with SettingInvalid and nothing changes.
        """
        await self._metadata.change_settings(values, reset)
        return convert(self._catalogue.shared_settings.describe(), list[SettingInfo])

    def _missing_nodes(self) -> set[int]:
        """Return the nodes without a connection to this one, even if they have not been declared down yet."""
        present = {self._metadata.node_id, *self._peers.nodes_connected()}
        return {node.node_id for node in self._catalogue.nodes()} - present

    def _check_removal(self, node_id: int) -> None:
        """Raise InUse if a running host cannot leave yet, because its replicas cannot move while nodes are down.

        `node_id` is the id of the host, which is that of its first node.
        """
        catalogue = self._catalogue
        down = self._missing_nodes()
        node = catalogue.node(node_id)
        if node is None or node.state == "leaving" or node_id in down:
            return  # only a running host that is about to begin leaving is checked
        # Plan where the replicas would go if this host were leaving.
        plans = ReplicaPlans(catalogue, lambda other_id: other_id not in down, leaving=node_id)
        for group, assignment in catalogue.assignments.items():
            is_here = node_id in map(catalogue.host_of, assignment.nodes)
            # A settled assignment has no move in progress. A deferred move must wait for the missing nodes.
            if not assignment.is_moving and is_here and plans.is_deferred(group, assignment):
                raise InUse(
                    f"{partition_name(catalogue, group)} needs its replica on node {node_id} while "
                    f"{describe_down(plans.down)}; nothing was changed: first start or remove the missing nodes"
                )
