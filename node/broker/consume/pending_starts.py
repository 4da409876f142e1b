"""Resolves pending starts (see node/coordinator/offsets.py), so that lag and Kafka clients have an offset."""

from __future__ import annotations

from contextlib import suppress

from node.broker.service import BrokerContext, BrokerService
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.offsets import ResolveStart, encode_command
from node.rpc.partition import FindOffsetRpc
from plait.wire.errors import PlaitError


class PendingStarts(BrokerService):
    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self._resolving: set[tuple[Coordinator, int]] = set()
        """Each (coordinator, Raft group of a partition) that has a task."""

    def check(self) -> None:
        """Start resolving in the available partitions, for the coordinators that this node leads."""
        for coordinator in self._replicas.coordinators.all():
            store = coordinator.state.positions
            for topic_id, number in store.pending_partitions() if coordinator.replica.ready else ():
                topic = self._catalogue.topic_by_id(topic_id)
                if topic is None or number >= len(topic.groups):
                    continue
                group = topic.groups[number]
                if (coordinator, group) not in self._resolving and not self._metadata.outages.unavailable([group]):
                    self._resolving.add((coordinator, group))
                    self._spawn("pending starts", self._resolve(coordinator, group, topic_id, number))

    async def _resolve(self, coordinator: Coordinator, group: int, topic_id: int, number: int) -> None:
        try:
            with suppress(PlaitError):  # the next check tries again
                for name, pending in coordinator.state.positions.pending_starts(topic_id, number).items():
                    found = await self._rpc.call(group, FindOffsetRpc(pending)).wait()
                    command = ResolveStart(name, topic_id, number, pending, found.offset)
                    await coordinator.replica.submit(encode_command(command)).wait()
        finally:
            self._resolving.remove((coordinator, group))
