"""The RPC for deletes that take account of a stream's consumer groups. Since feature level 6."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar

from node.partition.actor import Partition
from node.records.entries import Command
from node.rpc.streams import StreamRpc, check_gaps
from plait.wire.errors import OutcomeUnknown


@dataclass(frozen=True, slots=True)
class DeleteReferencedRpc(StreamRpc[list[int]]):
    """See `delete` in node/state/handlers/stream_references.py. The request id makes a retry safe."""

    KIND: ClassVar[int] = 240
    request: Sequence[int]
    ref: int
    group: bytes | None
    ids: Sequence[int]

    async def run(self, partition: Partition) -> list[int]:
        await partition.stream.check_stable(self.ids)
        if offsets := await partition.stream.find(self.ids):
            check_gaps(partition)
        entries = [[entry_id, offsets.get(entry_id)] for entry_id in self.ids]
        command = [Command.STREAM_DELETE_REFERENCES, self.request, self.ref, self.group, entries]
        outcomes: list[int] | None = await partition.stream.submit(command)
        if outcomes is None:
            raise OutcomeUnknown("the delete was retried too late to learn its result", forgotten=True)
        return outcomes
