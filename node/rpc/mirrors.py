"""RPCs to the leader of a partition that `plait mirror` copies from or to another broker.

A mirror claims the partition under an *epoch*, which fences earlier mirrors. It then copies pages of records, and
finishes. Each RPC calls the method of `partition.mirror` that documents it.
"""

from __future__ import annotations

from collections.abc import Awaitable

from node.partition.actor import Partition
from node.rpc.base import rpc
from node.rpc.partition_transfer import TransferRpc
from plait.wire.mirror.operations import MirrorPage, PartitionStatus, PlanStep


@rpc(410, read_only=True)
class DescribeMirrorRpc(TransferRpc[PartitionStatus]):
    def run(self, partition: Partition) -> Awaitable[PartitionStatus]:
        return partition.mirror.describe()


@rpc(411)
class ClaimMirrorRpc(TransferRpc[PartitionStatus]):
    epoch: int
    locks: bool
    """Whether clients cannot publish to the partition until the mirror has finished."""

    def run(self, partition: Partition) -> Awaitable[PartitionStatus]:
        return partition.mirror.claim(self.epoch, self.locks)


@rpc(412)
class FinishMirrorRpc(TransferRpc[None]):
    epoch: int

    def run(self, partition: Partition) -> Awaitable[None]:
        return partition.mirror.finish(self.epoch)


@rpc(413)
class CopyPageRpc(TransferRpc[None]):
    page: MirrorPage

    def run(self, partition: Partition) -> Awaitable[None]:
        return partition.mirror.copy(self.page)


@rpc(414)
class PlanReturnRpc(TransferRpc[None]):
    """Store the next step of a mirror that copies this partition back to the other broker."""

    step: PlanStep

    def run(self, partition: Partition) -> Awaitable[None]:
        return partition.mirror.plan_return(self.step)
