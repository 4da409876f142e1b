"""The leader's side of a stream trim that takes account of consumer groups. It proposes one step at a time.

The rule for deleting: no step goes beyond the offset `end`, which is fixed when the trim begins. With XTRIM's
option ACKED, `end` is at most the first entry that a Redis group has not read, a consumer group or subscription
has not committed, or a shared subscription has not settled. `plan_trim` chooses among the entries before it.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from node.partition.redis.stream_reader import StreamReader
from node.records.redis.stream_ids import ID_MAX, Trim
from node.state.commands.redis import stream_references
from node.state.commands.redis.stream_references import References, TrimPosition, first_needed, plan_trim, trim_end
from node.state.machine import PartitionState
from replication.runtime.promise import Promise


async def trim_with_references(
    state: PartitionState,
    reader: StreamReader,
    trim: Trim,
    before: int | None,
    find_unread: Callable[[], Promise[int | None]],
) -> int:
    """Return the number of removed entries. `before` is the offset of the trim's MINID, or None for MAXLEN.

    `find_unread` requests the first offset that a group with committed offsets needs.
    """
    end = trim_end(state, trim, before)
    # The last ID that every group has read. The command checks again that no group is behind it. 0 always passes.
    read_id = 0
    if trim.ref == References.ACKED:
        read_id = min((group.last_id for group in state.stream_groups.groups.values()), default=ID_MAX)
        if read_id < ID_MAX:
            end = min(end, await reader.seek(read_id + 1))
    entries = await reader.read(first_id=0, last_id=ID_MAX, count=1)
    position = TrimPosition(entries[0].id, entries[0].offset) if entries else None
    if trim.ref == References.ACKED and position is not None:
        preview = plan_trim(state, trim, position, end)
        if preview.ranges or preview.following:  # otherwise there is no need to ask the coordinators
            end = first_needed(state, await find_unread().wait(), end)
    removed = 0
    while position is not None and (remaining_trim := trim.after(removed)) is not None:
        step = plan_trim(state, remaining_trim, position, end)
        if step.ranges:  # this was only a preview: the command plans the step again when it is applied
            command = stream_references.trim(list(remaining_trim), list(position), end, read_id)
            count, position = await reader.propose(command).wait()
            removed += count
        else:  # this step removes nothing, so only let other work run
            position = step.following
            await trio.lowlevel.checkpoint()
    return removed
