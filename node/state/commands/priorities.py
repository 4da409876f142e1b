"""The commands that replace scaled AMQP priorities with exact ones (node/migrations/priorities.py).

Before feature level 7, AMQP's priorities were stored scaled down to ten levels. Level 7 ended the scaling, and
level 8 added these commands to correct the priorities that were already stored.

Each handler takes (state, lease id, log time, *arguments); see declaration.py.
"""

from __future__ import annotations

from node.delivery.record_state import DEAD_LETTER_PENDING
from node.state.commands.declaration import ENTRY_RANGES_MAX, command
from node.state.commands.interface import Ranges, State
from node.state.subscriptions import QUEUE_SUBSCRIPTION


@command(290, cost=ENTRY_RANGES_MAX)
def set_priorities(state: State, _: int, log_time_ms: int, runs: Ranges, /) -> None:
    """Set the priority of the unsettled records in each (first, last, priority) of the sorted `runs`."""
    window = state.shared[QUEUE_SUBSCRIPTION].window
    lowest, _, _ = runs[0]
    _, highest, _ = runs[-1]
    window.track_through(highest)  # only records inside the window can have a priority
    attributes = window.own_attributes()  # the records' priorities and other attributes, for writing
    # The ready set is ordered by priority, so take lowest..highest out of it, and let `offer` put it back. That is
    # cheap, because the runs lie close together.
    old_levels = {level for _, _, level in attributes.priority_runs(lowest, highest)}
    for level in old_levels:
        window.ready.remove_at_priority(level, lowest, highest)
    for first, last, priority in runs:
        for low, high, record in window.states.within(first, last):
            if record.kind != DEAD_LETTER_PENDING:
                attributes.set_priority(low, high, priority)
    window.offer(lowest, highest)


@command(291)
def finish_priorities(state: State, _: int, log_time_ms: int, /) -> None:
    """Record that the partition has no scaled priorities left."""
    state.has_exact_priorities = True
