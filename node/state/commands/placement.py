"""The commands that keep message groups and deduplication ids valid across partitions.

node/partition/placement.py explains the claims, and node/broker/admin/resize_hold.py the hold.

Each handler takes (state, lease id, log time, *arguments), and `since` is its feature level; see declaration.py.
"""

from __future__ import annotations

from typing import Any

from node.state.commands.declaration import ENTRY_RANGES_MAX, Costs, command
from node.state.commands.interface import State
from node.state.dedup import NO_HOLD, ResizeHold
from node.state.subscriptions import QUEUE_SUBSCRIPTION

IDS_PER_RANGE = 10
"""How many ids cost as much work as one offset range."""
IDS_MAX = IDS_PER_RANGE * ENTRY_RANGES_MAX
"""The most ids that a leader puts into one command."""

HAS_GROUPS = "groups"
HAS_IDS = "ids"
HAS_UNIQUE_KEYS = "unique keys"


def _ids_cost(costs: Costs, dedup_ids: list[str], *_: Any) -> int:
    return 1 + len(dedup_ids) // IDS_PER_RANGE


@command(360, since=11, cost=_ids_cost)
def claim_dedup_ids(
    state: State,
    _: int,
    log_time_ms: int,
    dedup_ids: list[str],
    partition: int,
    partitions: int,
    window_ms: int,
    large: bool,
    /,
) -> list[int] | None:
    """Give each free id to `partition`, one of `partitions`, and return the partition that has each id.

    Returns None, and claims nothing, during a resize or if the table is full. `large` selects its higher limit.
    """
    if state.resize_hold.holds(partitions, log_time_ms) or state.dedup_claims.is_full(log_time_ms, large):
        return None
    until_ms = log_time_ms + window_ms
    return [state.dedup_claims.claim(dedup_id, partition, log_time_ms, until_ms) for dedup_id in dedup_ids]


@command(361, since=11, cost=_ids_cost)
def find_dedup_ids(state: State, _: int, log_time_ms: int, dedup_ids: list[str], /) -> list[bool]:
    """Return for each id whether this partition has stored a message with it within its window."""
    state.dedup.expire(log_time_ms)
    return [state.dedup.remembers(dedup_id, log_time_ms) for dedup_id in dedup_ids]


@command(362, since=11, cost=ENTRY_RANGES_MAX)
def hold_for_resize(state: State, _: int, log_time_ms: int, partitions: int, hold_ms: int, /) -> str:
    """Hold back new message groups and ids until the count is `partitions`, for at most `hold_ms`.

    If the partition has any already, or unique jobs, change nothing and return what it has. Otherwise return "".
    """
    if state.is_queue and len(state.shared[QUEUE_SUBSCRIPTION].window.attributes.groups):
        return HAS_GROUPS
    has_uncommitted_ids = any(transaction.dedup_ids for transaction in state.transactions.open.values())
    if (
        has_uncommitted_ids
        or state.dedup.remembers_any(log_time_ms)
        or state.dedup_claims.remembers_any(log_time_ms)
    ):
        return HAS_IDS
    if state.jobs is not None and state.jobs.unique_keys:
        return HAS_UNIQUE_KEYS
    if state.resize_hold.holds(partitions, log_time_ms):  # a larger resize is running too
        partitions = state.resize_hold.partitions
    state.resize_hold = ResizeHold(partitions, log_time_ms + hold_ms)
    return ""


@command(363, since=11)
def release_resize_hold(state: State, _: int, log_time_ms: int, partitions: int, /) -> None:
    """End the hold of a resize to `partitions` that has been refused."""
    if state.resize_hold.partitions == partitions:
        state.resize_hold = NO_HOLD
