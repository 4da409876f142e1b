"""Translates offsets by a `ReturnPlan`. The other broker numbers records without the gaps that Plait may have.

When Plait (the source) is copied back to another broker (the target), the plan lists anchors: (source offset,
target offset) of the same record. Both offsets count up together until the next anchor.

For example, if Plait has the offsets 0, 1, 5 and 6, the target stores them at 0 to 3, and the anchor is (5, 2).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import pairwise
from operator import itemgetter

from msgspec.structs import replace

from plait.wire.mirror.operations import ReturnPlan

ANCHORS_MAX = 20_000
"""The most anchors that a partition's plan keeps. Older ones are forgotten."""

_SOURCE = itemgetter(0)
_TARGET = itemgetter(1)


def extended(plan: ReturnPlan | None, step: ReturnPlan) -> ReturnPlan:
    """Return the plan after an update. `step` is the new plan, but with only its new anchors.

    An old anchor is kept only if both its offsets are below those of the first new anchor.
    """
    if plan is None:
        return step
    kept = len(plan.anchors)
    if step.anchors:
        source, target = step.anchors[0]
        kept = min(bisect_left(plan.anchors, source, key=_SOURCE), bisect_left(plan.anchors, target, key=_TARGET))
    anchors = plan.anchors[:kept] + step.anchors
    return replace(step, anchors=anchors[-ANCHORS_MAX:])


def to_target(plan: ReturnPlan, offset: int) -> int:
    """Return the other broker's offset of the first record at or after `offset`.

    If that record's anchor is forgotten, the result is lower, so a consumer repeats records but skips none.
    """
    following = bisect_right(plan.anchors, offset, key=_SOURCE)  # the index of the first anchor after `offset`
    if not following:  # `offset` is before all anchors; up to `same_until`, both brokers have the same offsets
        return min(offset, plan.same_until)
    source, target = plan.anchors[following - 1]
    if following < len(plan.anchors):
        _, run_end = plan.anchors[following]
    else:
        run_end = plan.planned_end
    # An offset in a gap, or beyond what was sent, maps to the target's offset after this run of records.
    return min(target + offset - source, run_end)


def to_source(plan: ReturnPlan, target_end: int) -> int:
    """Return Plait's offset that matches the other broker's end, which must not be before the first anchor."""
    source, target = plan.anchors[bisect_right(plan.anchors, target_end, key=_TARGET) - 1]
    return source + target_end - target


def is_copy(plan: ReturnPlan, target_offset: int) -> bool:
    """Return whether Plait has, or has had, the record that the other broker has at a planned offset."""
    following = bisect_right(plan.anchors, target_offset, key=_TARGET)
    if not following:
        return target_offset < plan.same_until
    if following == len(plan.anchors):
        return target_offset < plan.planned_end
    source, target = plan.anchors[following - 1]
    next_source, _ = plan.anchors[following]
    return source + target_offset - target < next_source


def uncopied_ranges(plan: ReturnPlan, target_start: int) -> list[range]:
    """Return the other broker's offsets, from `target_start` on, that lie between the copies of Plait's records.

    Another client has written there, or the broker has skipped them. Those of forgotten anchors count as copies.
    """
    _, first_target = plan.anchors[0]
    has_all_anchors = len(plan.anchors) < ANCHORS_MAX
    runs = [range(plan.same_until, first_target)] if has_all_anchors else []
    for (source, target), (next_source, next_target) in pairwise(plan.anchors):
        runs.append(range(target + next_source - source, next_target))
    return [range(max(run.start, target_start), run.stop) for run in runs if run and run.stop > target_start]
