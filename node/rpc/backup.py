"""The coordinator RPC that lists committed offsets for a backup. It needs feature level 6."""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass
from typing import Any, ClassVar

from node.coordinator.group_coordinator import Coordinator
from node.coordinator.group_offsets import GroupOffset, fetch_group_offsets
from node.rpc.base import TypedRpc, linearizable_read
from replication.runtime.actor import Promise

PAGE_OFFSETS = 2_000
"""A page ends with the group that brings it to this many offsets."""


@dataclass(frozen=True, slots=True)
class StoredGroup:
    name: str
    offsets: list[GroupOffset]
    is_kafka: bool
    expires: bool


@dataclass(frozen=True, slots=True)
class ListOffsetsRpc(TypedRpc[list[StoredGroup]]):
    """List one page of the groups whose names sort after `after`."""

    KIND: ClassVar[int] = 250
    READ_ONLY: ClassVar[bool] = True
    RESULT: ClassVar[Any] = list[StoredGroup]
    after: str

    def execute(self, coordinator: Coordinator) -> Promise[list[StoredGroup]]:
        def read() -> list[StoredGroup]:
            store = coordinator.state.positions
            names, page, count = store.names(), [], 0
            for name in names[bisect_right(names, self.after) :]:
                offsets = fetch_group_offsets(coordinator.state, name, None).offsets
                page.append(StoredGroup(name, offsets, store.is_kafka_group(name), store.expires(name)))
                count += len(offsets)
                if count >= PAGE_OFFSETS:
                    break
            return page

        return linearizable_read(coordinator.replica.read_index(), read)
