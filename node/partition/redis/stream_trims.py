"""The leader's side of a stream trim that takes account of consumer groups. It proposes one step at a time."""

from __future__ import annotations

import trio

from node.partition.redis.stream_reader import StreamReader
from node.records.redis.stream_ids import ID_MAX, Trim
from node.state.commands.redis import stream_references
from node.state.commands.redis.stream_references import References, TrimPosition, plan_trim
from node.state.machine import PartitionState
from replication.runtime.coroutines import move_to_task


async def trim_with_references(state: PartitionState, reader: StreamReader, trim: Trim, before: int | None) -> int:
    """Return the number of removed entries. `before` is the offset of the trim's `min_id`."""
    end, read_id, removed = state.last_stable_offset, 0, 0
    if before is not None or trim.approximate:
        end = state.stream.trim_point(trim._replace(limit=0), before)
    if trim.ref == References.ACKED:
        read_id = min((group.last_id for group in state.stream_groups.groups.values()), default=ID_MAX)
        if read_id < ID_MAX:
            end = min(end, await reader.seek(read_id + 1))
    first = await reader.read(0, ID_MAX, 1)
    position = TrimPosition(first[0].id, first[0].offset) if first else None
    while position is not None and not 0 < trim.limit <= removed:
        rest = trim._replace(limit=trim.limit and trim.limit - removed)
        step = plan_trim(state, rest, position, end)
        if step.ranges:
            command = stream_references.trim(list(rest), list(position), end, read_id)
            count, position = await reader.submit(command)
            removed += count
        else:
            position = step.following
            await move_to_task()
            await trio.lowlevel.checkpoint()
    return removed
