"""RPCs on a stream's table of idempotent appends."""

from __future__ import annotations

from node.partition.actor import Partition
from node.rpc.base import (
    rpc,
)
from node.rpc.encodings import CBOR
from node.rpc.streams import StreamRpc
from node.state.handlers import stream_idempotence
from node.state.stream_idempotence import IdempotenceInfo


@rpc(241, CBOR, since=6)
class ConfigureIdempotenceRpc(StreamRpc[None]):
    duration_s: int | None
    max_size: int | None

    async def run(self, partition: Partition) -> None:
        await partition.stream.submit(stream_idempotence.configure(self.duration_s, self.max_size))


@rpc(242, CBOR, since=6, read_only=True)
class DescribeIdempotenceRpc(StreamRpc[IdempotenceInfo]):
    async def run(self, partition: Partition) -> IdempotenceInfo:
        return partition.state.stream.idempotence.describe(partition.wall_ms())
