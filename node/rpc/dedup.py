"""RPC that reads a queue's deduplication table."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from node.rpc.base import BaseRpc, LocalReplicas, linearizable_read, no_replica_error
from replication.runtime.actor import Promise

Originals = dict[str, tuple[int, str]]
"""By deduplication id, the (offset, message id) of the first record that had it."""


@dataclass(frozen=True, slots=True)
class FindOriginalsRpc(BaseRpc):
    """Find the records that hold deduplication ids. Forgotten ids are left out."""

    KIND: ClassVar[int] = 195
    READ_ONLY: ClassVar[bool] = True
    dedup_ids: list[str]

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[Originals]) -> None:
        partition = replicas.partition_of(group)
        if partition is None:
            promise.reject(no_replica_error(group))
            return

        def find() -> Originals:
            return {each: found for each in self.dedup_ids if (found := partition.state.dedup.original(each))}

        linearizable_read(partition.read_index(), find).then(promise.complete_from)
