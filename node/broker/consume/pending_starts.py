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
            for topic_id, number in store.pending_partitions():
                topic = self._catalogue.topic_by_id(topic_id)
                group = topic.groups[number] if topic is not None and number < len(topic.groups) else 0
                if group and (
                    (coordinator, group) in self._resolving or self._metadata.outages.unavailable([group])
                ):
                    continue
                starts = store.pending_starts(topic_id, number)  # also on followers, to free resolved ones
                if starts and group and coordinator.replica.ready:
                    self._resolving.add((coordinator, group))
                    self._spawn("pending starts", self._resolve(coordinator, group, topic_id, number, starts))

    async def _resolve(
        self, coordinator: Coordinator, group: int, topic_id: int, number: int, starts: dict[str, int]
    ) -> None:
        try:
            with suppress(PlaitError):  # the next check tries again
                for name, pending in starts.items():
                    found = await self._rpc.call(group, FindOffsetRpc(pending)).wait()
                    command = ResolveStart(name, topic_id, number, pending, found.offset)
                    await coordinator.replica.submit(encode_command(command)).wait()
        finally:
            self._resolving.remove((coordinator, group))
