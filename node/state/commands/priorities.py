"""The commands that replace scaled AMQP priorities with exact ones (node/partition/priority_upgrade.py)."""

from __future__ import annotations

from node.delivery.record_state import DEAD_LETTER_PENDING
from node.state.commands.declaration import ENTRY_RANGES_MAX, command
from node.state.commands.interface import Ranges, State
from node.state.subscriptions import QUEUE_SUBSCRIPTION


@command(290, since=8, cost=ENTRY_RANGES_MAX)
def set_priorities(state: State, _: int, log_time_ms: int, runs: Ranges, /) -> None:
    """Give the unsettled records in each (first, last, priority) that priority. The runs are sorted and close."""
    window, start, stop = state.shared[QUEUE_SUBSCRIPTION].window, runs[0][0], runs[-1][1]
    window.fill_to(stop + 1)
    window.end = max(window.end, stop + 1)
    attributes = window.own_attributes()
    for level in {each[2] for each in attributes.priority_runs(start, stop)}:
        window.ready.remove_at_priority(level, start, stop)
    for first, last, priority in runs:
        for low, high, record in window.states.within(first, last):
            if record.kind != DEAD_LETTER_PENDING:
                attributes.set_priority(low, high, priority)
    window.offer(start, stop)


@command(291, since=8)
def finish_priorities(state: State, _: int, log_time_ms: int, /) -> None:
    state.has_exact_priorities = True
