"""A topic's shared subscriptions in one partition: replicated state, and the commands that are about them alone.

    SHARE ──> Subscribed: the records' states (node/delivery/subscription.py), its own outbox of dead letters ──UNSHARE──> gone
                 │ SEEK: begins anew at another offset; whoever held records has lost them
                 └ SIFT: of the next records these do not match its filter, and are done

Leases, acknowledgements and all else are the commands that queues have, too. Which subscriptions there are is for
the catalogue to say (cluster/catalogue/subscriptions.py); a partition's leader follows it (node/partition/subscription_sync.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from node.delivery.discard_counts import RETENTION
from node.delivery.record_state import HELD, LEASED, UNDELIVERED, RecordState
from node.delivery.subscription import SharedSubscription
from node.state.dead_letter_outbox import Outbox
from node.structures.ranges import Range, subtract, tidy
from node.structures.run_map import HIGHEST_OFFSET

QUEUE_SUBSCRIPTION = ""
"""The name of a queue's one shared subscription."""
NO_FILTER = HIGHEST_OFFSET
"""`sifted` of a subscription that wants everything."""


class Subscribed:
    """What a partition keeps of one shared subscription of its topic."""

    __slots__ = ("outbox", "shared", "subscription_id", "trimmed_records")

    def __init__(self, subscription_id: int, shared: SharedSubscription, sifted: int = NO_FILTER) -> None:
        self.subscription_id = subscription_id
        """The catalogue's; a later subscription of the same name has a higher one."""
        self.shared = shared
        self.outbox = Outbox()
        self.trimmed_records = 0
        """Records that retention took before they were done."""
        if shared.window.until != sifted:
            shared.window.until = sifted
            shared.window.offer_all()

    @property
    def sifted(self) -> int:
        """Of one with a filter: all records before this offset were held against it."""
        return self.shared.window.until

    def history(self, offset: int) -> RecordState:
        """What is known of a record that waits to become a dead letter."""
        runs = self.shared.window.runs(offset, offset)
        return runs[0][2] if runs else UNDELIVERED

    def held(self, before: int) -> Iterator[Range]:
        """What somebody may ask for though compaction takes it: what consumers have (all else is passed over when
        it is leased), and dead letters. Leases from that offset on are left out."""
        for first, last, state in self.shared.window.runs(0, before - 1):
            if state.kind in (LEASED, HELD):
                yield first, last
        yield from self.outbox.ranges()

    def trim(self, start_offset: int) -> None:
        """Records before that offset are gone."""
        records = self.shared.trim(start_offset)
        self.trimmed_records += records
        self.shared.dropped_now[RETENTION] += records
        self.shared.window.until = max(self.shared.window.until, start_offset)

    def drop_dead_letters(self, before: int) -> None:
        """Drop pending dead letters below that offset, so that retention can trim their records."""
        waiting = tidy(self.outbox.ranges())
        self.outbox.lose(before)
        for first, last in subtract(waiting, tidy(self.outbox.ranges())):
            # `trim` counts those that the subscription still tracks, but not those that a seek has passed.
            last = min(last, self.shared.window.end - 1)
            if first <= last:
                tracked = sum(high - low + 1 for low, high, _ in self.shared.window.runs(first, last))
                self.shared.dropped_now[RETENTION] += last - first + 1 - tracked

    def snapshot(self) -> list[Any]:
        """Canonical plain values, without those of `shared`."""
        return [self.subscription_id, self.outbox.snapshot(), self.trimmed_records, self.sifted]

    @classmethod
    def restored(cls, snapshot: Sequence[Any], shared: SharedSubscription) -> Subscribed:
        """What `snapshot` described."""
        subscription_id, outbox, trimmed_records, sifted = snapshot
        found = cls(subscription_id, shared, sifted)
        found.outbox, found.trimmed_records = Outbox.restored(outbox), trimmed_records
        return found


def restored_subscriptions(
    snapshots: Mapping[str, Sequence[Any]], shared: Mapping[str, SharedSubscription]
) -> dict[str, Subscribed]:
    """Those of a partition's snapshot."""
    return {name: Subscribed.restored(snapshot, shared[name]) for name, snapshot in snapshots.items()}
