"""The commands that replace scaled AMQP priorities with exact ones (node/partition/priority_upgrade.py)."""

from __future__ import annotations

from node.delivery.record_state import DEAD_LETTER_PENDING, RETURNED
from node.state.commands.declaration import ENTRY_RANGES_MAX, command
from node.state.commands.interface import Ranges, State
from node.state.subscriptions import QUEUE_SUBSCRIPTION


@command(290, since=8, cost=ENTRY_RANGES_MAX)
def set_priorities(state: State, _: int, log_time_ms: int, runs: Ranges, /) -> None:
    """Give the unsettled records in each (first, last, priority) that priority."""
    window = state.shared[QUEUE_SUBSCRIPTION].window
    for first, last, priority in runs:
        if last >= window.end:
            window.fill_to(last + 1)
            window.end = last + 1
        for low, high, record in window.states.within(first, last):
            if record.kind == RETURNED:
                for start, stop, old in window.attributes.priority_runs(low, high):
                    window.ready.remove_at_priority(old, start, stop)
            if record.kind != DEAD_LETTER_PENDING:
                window.own_attributes().set_priority(low, high, priority)
            if record.kind == RETURNED:
                window.make_ready(low, high)


@command(291, since=8)
def finish_priorities(state: State, _: int, log_time_ms: int, catalogue_version: int, /) -> None:
    """Record that all priorities are exact. A leader with an older catalogue might scale them, and must wait."""
    state.has_exact_priorities = True
    state.barrier_version = max(state.barrier_version, catalogue_version)
