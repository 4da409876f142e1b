"""The part of `Partition` that imports and mirrors use."""

from __future__ import annotations

from typing import Protocol

from node.partition.leader import LeaderReplica, PartitionLeader
from plait.wire.errors import PlaitError
from replication.machine.interface import RoleChange


class TransferReplica(LeaderReplica, Protocol):
    """Implemented by `Partition`, which documents the members."""

    number: int
    leader: PartitionLeader | None

    def refusal(self) -> PlaitError: ...
    def role_changed(self, change: RoleChange) -> None: ...
