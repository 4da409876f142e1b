"""The commands of a mirrored partition. The leader (node/partition/mirror.py) has checked each against the state.

Offsets that the source lacks become compaction gaps, which every reader skips. A gap never covers a stored record,
and never lies beyond the end of the log.

A newer mirror has a higher epoch. `copied_end` is the offset up to which mirrors have filled the log.

Each handler takes (state, lease id, log time, *arguments); see declaration.py.
"""

from __future__ import annotations

from msgspec import msgpack
from msgspec.structs import replace

from cluster.model.level_rules import Record
from node.state.commands.declaration import command
from node.state.commands.interface import Ranges, State
from node.state.mirror import MirrorState
from plait.wire.mirror.operations import ReturnPlan
from plait.wire.mirror.plans import extended


@command(340)
def claim(state: State, _: int, log_time_ms: int, epoch: int, locks: bool, /) -> None:
    """Give the partition to the mirror that has `epoch`.

    A mirror that copies into the partition sets `locks`. The partition then refuses other clients' publishes, and
    drops any plan for copying it back to the other broker (see `plan_return`).
    """
    plan = None if locks else state.mirror.plan
    state.mirror = MirrorState(epoch, is_locked=locks, copied_end=state.mirror.copied_end, plan=plan)
    if locks:
        state.compaction.is_unlimited = True  # lift the limit on gaps, since the source may have any number


@command(341)
def finish(state: State, _: int, log_time_ms: int, epoch: int, /) -> None:
    """End the mirroring: refuse the mirror's further writes, and accept publishes again."""
    state.mirror = replace(state.mirror, epoch=epoch, is_finished=True, is_locked=False, next_gaps=None)


@command(342)
def skip_to(state: State, _: int, log_time_ms: int, offset: int, /) -> None:
    """Move the end of the log over offsets that have no records."""
    if offset > state.next_offset:
        state.compaction.add_gaps([(state.next_offset, offset - 1)])
        skipped = offset - state.next_offset
        state.time_index.add(state.next_offset, skipped, 0, log_time_ms, -1)  # no bytes and no timestamp
        state.next_offset = offset
        state.mirror = replace(state.mirror, copied_end=offset)


@command(343)
def expect_batch(state: State, _: int, log_time_ms: int, gaps: Ranges, /) -> None:
    """Announce the gaps in the mirror's next batch. They take effect only if and when that batch is applied."""
    state.mirror = replace(state.mirror, next_gaps=[(first, last) for first, last in gaps])


@command(344, arguments={"step": Record(ReturnPlan)})
def plan_return(state: State, _: int, log_time_ms: int, step: bytes, /) -> None:
    """Add a step to the plan by which a mirror copies this partition back to the other broker."""
    plan = extended(state.mirror.plan, msgpack.decode(step, type=ReturnPlan))
    state.mirror = replace(state.mirror, plan=plan)
