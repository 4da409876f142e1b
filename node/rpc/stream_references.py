"""The RPC for deletes that take account of a stream's consumer groups."""

from __future__ import annotations

from collections.abc import Sequence

from node.partition.actor import Partition
from node.rpc.base import (
    rpc,
)
from node.rpc.encodings import CBOR
from node.rpc.streams import StreamRpc, check_gaps
from node.state.handlers import stream_references
from plait.wire.errors import OutcomeUnknown


@rpc(240, CBOR, since=6)
class DeleteReferencedRpc(StreamRpc[list[int]]):
    """See `delete` in node/state/handlers/stream_references.py. The request id makes a retry safe."""

    request: Sequence[int]
    ref: int
    group: bytes | None
    ids: Sequence[int]

    async def run(self, partition: Partition) -> list[int]:
        await partition.stream.check_stable(self.ids)
        if offsets := await partition.stream.find(self.ids):
            check_gaps(partition)
        entries = [[entry_id, offsets.get(entry_id)] for entry_id in self.ids]
        command = stream_references.delete(self.request, self.ref, self.group, entries)
        outcomes: list[int] | None = await partition.stream.submit(command)
        if outcomes is None:
            raise OutcomeUnknown("the delete was retried too late to learn its result", forgotten=True)
        return outcomes
