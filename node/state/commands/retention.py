"""Command handlers for retention and log compaction of topics.

The leader chooses what to remove (node/partition/retention/). Every replica enforces two rules:

- `state.trim` stops at the first record that still waits to be moved to a dead-letter queue. To get past such
  records, `trim_dead_letters` first gives up on moving them.
- With tiered storage, records leave the local disks only if the *archive*, an object store, has them without a
  gap. `state.tier` lists the *spans*, the offset ranges that the archive has.

Each handler takes (state, lease id, log time, *arguments). `@command` gives its number in the log, and
how much of a log entry's work budget it uses (`cost`); see declaration.py.
"""

from __future__ import annotations

from msgspec import msgpack

from cluster.model.level_rules import PLAIN, Record
from node.state.commands.declaration import ENTRY_RANGES_MAX, command
from node.state.commands.interface import State
from node.state.compaction import unpack_ranges
from plait.wire.backup.tiers import Offer


@command(8, cost=ENTRY_RANGES_MAX)
def trim(state: State, _: int, log_time_ms: int, offset: int, /) -> None:
    """Remove the records below the offset, for retention."""
    state.trim(offset)


@command(71, cost=ENTRY_RANGES_MAX)
def trim_dead_letters(state: State, _: int, log_time_ms: int, offset: int, lost: int, /) -> None:
    """Drop pending dead letters that block retention, then trim. `lost` is the offset below which to drop them."""
    for subscribed in state.topic_subscriptions.values():
        subscribed.drop_dead_letters(lost)
    state.trim(offset)


@command(264, arguments={"encoded": Record(Offer)})
def tier(state: State, _: int, log_time_ms: int, encoded: bytes, /) -> None:
    """Record that the archive has further spans, so that replicas may drop those records.

    `encoded` is an `Offer` of the spans. It names the version of `state.tier` that it extends, so a repeated or
    outdated offer is ignored.
    """
    offer = msgpack.decode(encoded, type=Offer)
    if state.is_queue or offer.version != state.tier.version:
        return
    # Work out the tier that accepting the offer would give, and adopt it only if it is valid.
    new = state.tier.accepting(offer).trimmed(state.start_offset)
    if new.end <= state.next_offset and not new.has_gap():
        state.tier = new


@command(55, arguments={"ranges": PLAIN})
def compact(state: State, _: int, log_time_ms: int, ranges: bytes, lift_limit: bool = False) -> None:
    """Record the packed ranges that compaction removed, as gaps in the log.

    Replay only: entries from below feature level 7 lack `lift_limit`, and keep a limit on the number of gaps.
    """
    if lift_limit:
        state.compaction.is_unlimited = True
    start = state.start_offset
    removed = [(max(first, start), last) for first, last in unpack_ranges(ranges) if last >= start]
    state.compaction.add_gaps(removed)
    state.transactions.aborted.remove(removed)  # a record that is gone need not be remembered as aborted


@command(56)
def compacted(state: State, _: int, log_time_ms: int, until: int, tombstones: int, before_ms: int, /) -> None:
    """Record a finished compaction pass: below offset `until`, keys are unique and `tombstones` tombstones remain.

    Earlier passes are remembered to tell the age of tombstones. Those before `before_ms` may be forgotten.
    """
    state.compaction.finish_pass(until, log_time_ms, tombstones, before_ms)
