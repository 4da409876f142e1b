"""The RPC behind `__consumer_offsets`."""

from __future__ import annotations

from node.coordinator.group_coordinator import Coordinator
from node.coordinator.kafka.offset_log import OffsetPage
from node.rpc.base import CoordinatorRead, rpc


@rpc(421, read_only=True)
class ReadOffsetLogRpc(CoordinatorRead[OffsetPage | None]):
    """`OffsetLog.read` documents the fields and the result."""

    position: int
    since_ms: int
    max_bytes: int

    def read(self, coordinator: Coordinator) -> OffsetPage | None:
        return coordinator.offset_log.read(self.position, self.since_ms, self.max_bytes)
