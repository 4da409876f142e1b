"""Replicated state that a topic's shared subscription needs in addition to its leases and acks.

The catalogue decides which subscriptions exist (cluster/catalogue/subscriptions.py), and each partition's leader
follows it (node/partition/consuming/subscription_sync.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from node.delivery.discard_counts import RETENTION
from node.delivery.record_state import HELD, LEASED, UNDELIVERED, RecordState
from node.delivery.subscription import SharedSubscription
from node.state.dead_letter_outbox import DeadLetterTarget, Outbox
from node.structures.ranges import Range, normalize, subtract
from node.structures.run_map import HIGHEST_OFFSET

QUEUE_SUBSCRIPTION = ""
"""The name of a queue's one shared subscription."""
NO_FILTER = HIGHEST_OFFSET
"""The `filtered_until` value of a subscription without a filter."""


class TopicSubscription:
    """The id, dead-letter outbox and filter progress of a topic's shared subscription in one partition."""

    __slots__ = ("outbox", "redriven", "shared", "subscription_id", "trimmed_records")

    def __init__(self, subscription_id: int, shared: SharedSubscription, filtered_until: int = NO_FILTER) -> None:
        self.subscription_id = subscription_id
        """The id in the catalogue. A later subscription of the same name has a higher id."""
        self.shared = shared
        self.outbox = Outbox()
        self.redriven: dict[int, tuple[list[int], list[list[Any]]]] = {}
        """The step and result of the last REDELIVER, by the Raft group of the dead-letter queue."""
        self.trimmed_records = 0
        """The number of unsettled records that retention removed."""
        if shared.window.filtered_until != filtered_until:
            shared.window.filtered_until = filtered_until
            shared.window.offer_all()

    @property
    def filtered_until(self) -> int:
        """The first offset not yet checked against the filter, or NO_FILTER."""
        return self.shared.window.filtered_until

    def delivery_state(self, offset: int) -> RecordState:
        """Return the delivery state of a pending dead letter."""
        runs = self.shared.window.runs(offset, offset)
        return runs[0][2] if runs else UNDELIVERED

    def pinned_ranges(self, before: int) -> Iterator[Range]:
        """Yield the ranges that must stay readable even if compacted.

        These are pending dead letters, and leased or locked records below `before`. New leases skip compacted
        records.
        """
        for first, last, state in self.shared.window.runs(0, before - 1):
            if state.kind in (LEASED, HELD):
                yield first, last
        yield from self.outbox.ranges()

    def trim(self, start_offset: int) -> None:
        """Forget the records below `start_offset`, counting unsettled ones as lost to retention."""
        records = self.shared.trim(start_offset)
        self.trimmed_records += records
        self.shared.dropped_now[RETENTION] += records
        self.shared.window.filtered_until = max(self.shared.window.filtered_until, start_offset)

    def drop_dead_letters(self, before: int) -> None:
        """Drop pending dead letters below offset `before`, so that retention can delete their records."""
        waiting = normalize(self.outbox.ranges())
        self.outbox.drop_before(before)
        for first, last in subtract(waiting, normalize(self.outbox.ranges())):
            # `trim` counts those that the subscription still tracks, but not those that a seek has passed.
            last = min(last, self.shared.window.end - 1)
            if first <= last:
                tracked = sum(high - low + 1 for low, high, _ in self.shared.window.runs(first, last))
                self.shared.dropped_now[RETENTION] += last - first + 1 - tracked

    def snapshot(self) -> list[Any]:
        """Encode the state for a snapshot, except the delivery state in `shared`, which is stored separately."""
        redriven = [[group, *last] for group, last in sorted(self.redriven.items())]
        optional = [list(self.outbox.target), redriven] if redriven or self.outbox.target.version else []
        return [self.subscription_id, self.outbox.snapshot(), self.trimmed_records, self.filtered_until, *optional]

    @classmethod
    def restored(cls, snapshot: Sequence[Any], shared: SharedSubscription) -> TopicSubscription:
        subscription_id, outbox, trimmed_records, filtered_until, *optional = snapshot
        found = cls(subscription_id, shared, filtered_until)
        found.outbox, found.trimmed_records = Outbox.restored(outbox), trimmed_records
        if optional:
            target, redriven = optional
            found.outbox.target = DeadLetterTarget(*target)
            found.redriven = {group: (step, refusals) for group, step, refusals in redriven}
        return found


def restored_subscriptions(
    snapshots: Mapping[str, Sequence[Any]], shared: Mapping[str, SharedSubscription]
) -> dict[str, TopicSubscription]:
    return {name: TopicSubscription.restored(snapshot, shared[name]) for name, snapshot in snapshots.items()}
