"""The RPC by which a partition borrows permits for deliveries (node/partition/rate_limits/)."""

from __future__ import annotations

from cluster.model.features import LEVEL_11
from node.partition.actor import Partition
from node.partition.permit_requests import Grant, PermitRequest
from node.partition.rate_limits.limiter import refuse_all
from node.rpc.base import PartitionRead, rpc


@rpc(490, since=LEVEL_11, idempotent=False)
class BorrowPermitsRpc(PartitionRead[dict[bytes, Grant]]):
    """Ask the leader of partition 0 for permits. A retry would return the unused ones twice."""

    request: PermitRequest

    def read(self, partition: Partition) -> dict[bytes, Grant]:
        limiter = partition.policy.limiter
        return refuse_all(self.request) if limiter is None else limiter.lend(self.request)
