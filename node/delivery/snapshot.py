"""Snapshot codec of a shared subscription."""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from typing import Any

from node.delivery.attributes import Specials
from node.delivery.inflight_window import WINDOW_RANGES_MAX
from node.delivery.record_state import RecordState, Rules
from node.delivery.subscription import SharedSubscription
from node.structures.int_codec import pack, unpack
from node.structures.run_map import HIGHEST_OFFSET, FrozenRuns, unpacked
from replication.machine.interface import STEP_ITEMS, NewerVersion, Steps
from replication.machine.snapshot_rows import pack_rows, unpack_rows

SNAPSHOT_FORMAT = 3
"""First element of a snapshot with very many runs. One with up to SNAPSHOT_RUNS_MAX has format 2; without specials
and rules it has format 1, and ends before them."""

SNAPSHOT_RUNS_MAX = WINDOW_RANGES_MAX
"""Runs that a snapshot has as a list of numbers."""


def snapshot_subscription(shared: SharedSubscription) -> Steps[list[Any]]:
    """The same in steps, as of now, whatever is changed meanwhile.

    [format, end, [state, ...], [gap, length, number of its state, gap, ...]]: the states are numbered in the
    order in which the runs, by offset, meet them; a gap is the offsets between two runs. In format 2 there
    follow the specials and the rules. In format 3, too, which has the runs as bytes.
    """
    window = shared.window
    more = [window.specials.snapshot(), list(shared.rules)] if window.specials or shared.rules != Rules() else []
    return _snapshot(window.end, window.states.freeze(), more)


def _snapshot(end: int, runs: FrozenRuns[RecordState], more: list[Any]) -> Steps[list[Any]]:
    """`more`: how the specials come to be, and the rules."""
    states = yield from runs.values()
    numbers = {state: number for number, state in enumerate(states)}
    packed = yield from runs.packed(numbers.__getitem__)
    if more:
        specials, rules = more
        more = [(yield from specials), rules]
    if runs.count > SNAPSHOT_RUNS_MAX:
        return [SNAPSHOT_FORMAT, end, (yield from pack_rows(map(RecordState.to_snapshot, states))), packed, *more]
    return [2 if more else 1, end, [state.to_snapshot() for state in states], unpack(packed).tolist(), *more]


def restore_subscription(snapshot: Sequence[Any], until: int = HIGHEST_OFFSET) -> Steps[SharedSubscription]:
    """The subscription that `snapshot` described. Raises ValueError for a format of a newer version."""
    form, end, states, flat, *more = snapshot
    if form > SNAPSHOT_FORMAT:
        raise NewerVersion(f"a subscription snapshot of format {form}; this version reads {SNAPSHOT_FORMAT}")
    subscription = SharedSubscription(end)
    subscription.window.until = until
    if more:
        subscription.window.specials = yield from Specials.restored(more[0])
        subscription.rules = Rules(*more[1])
    table: list[RecordState] = []
    for state in unpack_rows(states):
        table.append(RecordState(*state))
        if len(table) % STEP_ITEMS == 0:
            yield
    packed = flat if isinstance(flat, bytes) else pack(array("q", flat))
    yield from subscription.window.states.filled((first, last, table[at]) for first, last, at in unpacked(packed))
    yield from subscription.window.rebuild_indexes()
    return subscription
