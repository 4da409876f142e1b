"""RPCs on a stream's table of idempotent appends. Since feature level 6."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

from node.partition.actor import Partition
from node.records.entries import Command
from node.rpc.streams import StreamRpc
from node.state.stream_idempotence import IdempotenceInfo


@dataclass(frozen=True, slots=True)
class ConfigureIdempotenceRpc(StreamRpc[None]):
    KIND: ClassVar[int] = 241
    duration_s: int | None
    max_size: int | None

    async def run(self, partition: Partition) -> None:
        await partition.stream.submit([Command.STREAM_CONFIGURE, self.duration_s, self.max_size])


@dataclass(frozen=True, slots=True)
class DescribeIdempotenceRpc(StreamRpc[IdempotenceInfo]):
    KIND: ClassVar[int] = 242
    READ_ONLY: ClassVar[bool] = True

    async def run(self, partition: Partition) -> IdempotenceInfo:
        return partition.state.stream.idempotence.describe(partition.wall_ms())

    @staticmethod
    def decode_result(plain: Any) -> IdempotenceInfo:
        return IdempotenceInfo(*plain)
