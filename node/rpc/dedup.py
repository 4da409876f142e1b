"""RPC that reads a queue's deduplication table."""

from __future__ import annotations

from node.partition.actor import Partition
from node.rpc.base import (
    PartitionRead,
    rpc,
)
from node.rpc.encodings import HEADER

Originals = dict[str, tuple[int, str]]
"""By deduplication id, the (offset, message id) of the first record that had it."""


@rpc(195, HEADER, since=6, read_only=True)
class FindOriginalsRpc(PartitionRead[Originals]):
    """Find the records that hold deduplication ids. Forgotten ids are left out."""

    dedup_ids: list[str]

    def read(self, partition: Partition) -> Originals:
        return {each: found for each in self.dedup_ids if (found := partition.state.dedup.original(each))}
