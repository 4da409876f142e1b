"""The coordinator RPC that lists committed offsets."""

from __future__ import annotations

from bisect import bisect_right

from msgspec import Struct

from node.coordinator.group_coordinator import Coordinator
from node.coordinator.kafka.group_offsets import GroupOffset, stored_offsets
from node.rpc.base import (
    CoordinatorRead,
    rpc,
)

PAGE_OFFSETS = 2_000
"""A page ends with the group that brings it to this many offsets."""


class StoredGroup(Struct, frozen=True):
    name: str
    offsets: list[GroupOffset]
    is_kafka: bool
    expires: bool


@rpc(250, read_only=True)
class ListOffsetsRpc(CoordinatorRead[list[StoredGroup]]):
    """List one page of the groups whose names sort after `after`."""

    after: str

    def read(self, coordinator: Coordinator) -> list[StoredGroup]:
        store = coordinator.state.positions
        names = store.names()
        page = []
        count = 0
        for name in names[bisect_right(names, self.after) :]:
            # `pending` includes the placeholders of start positions whose offsets have not been looked up yet.
            offsets = stored_offsets(store, name, store.topic_ids(name), pending=True)
            page.append(StoredGroup(name, offsets, store.is_kafka_group(name), store.expires(name)))
            count += len(offsets)
            if count >= PAGE_OFFSETS:
                break
        return page
