"""A topic's shared subscriptions in one partition: replicated state, and the commands that are about them alone.

    SHARE ──> Subscribed: the records' states (node/delivery/subscription.py), its own outbox of dead letters ──UNSHARE──> gone
                 │ SEEK: begins anew at another offset; whoever held records has lost them
                 └ SIFT: of the next records these do not match its filter, and are done

Leases, acknowledgements and all else are the commands that queues have, too. Which subscriptions there are is for
the catalogue to say (cluster/catalogue/subscriptions.py); a partition's leader follows it (node/partition/subscription_sync.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from node.delivery.discard_counts import RETENTION, SEEK, skipped_by_seek
from node.delivery.record_state import HELD, LEASED, UNDELIVERED, RecordState, Rules
from node.delivery.subscription import SharedSubscription
from node.records.entries import Command
from node.state.dead_letter_outbox import Outbox
from node.structures.ranges import Range, subtract, tidy
from node.structures.run_map import HIGHEST_OFFSET
from replication.machine.interface import NewerVersion

if TYPE_CHECKING:
    from node.state.machine import PartitionState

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
        if shared.until != sifted:
            shared.until = sifted
            shared.offer_all()

    @property
    def sifted(self) -> int:
        """Of one with a filter: all records before this offset were held against it."""
        return self.shared.until

    def history(self, offset: int) -> RecordState:
        """What is known of a record that waits to become a dead letter."""
        runs = self.shared.runs(offset, offset)
        return runs[0][2] if runs else UNDELIVERED

    def held(self, before: int) -> Iterator[Range]:
        """What somebody may ask for though compaction takes it: what consumers have (all else is passed over when
        it is leased), and dead letters. Leases from that offset on are left out."""
        for first, last, state in self.shared.runs(0, before - 1):
            if state.kind in (LEASED, HELD):
                yield first, last
        yield from self.outbox.ranges()

    def trim(self, start_offset: int) -> None:
        """Records before that offset are gone."""
        records = self.shared.trim(start_offset)
        self.trimmed_records += records
        self.shared.dropped_now[RETENTION] += records
        self.shared.until = max(self.shared.until, start_offset)

    def drop_dead_letters(self, before: int) -> None:
        """Drop pending dead letters below that offset, so that retention can trim their records."""
        waiting = tidy(self.outbox.ranges())
        self.outbox.lose(before)
        for first, last in subtract(waiting, tidy(self.outbox.ranges())):
            # `trim` counts those that the subscription still tracks, but not those that a seek has passed.
            last = min(last, self.shared.end - 1)
            if first <= last:
                tracked = sum(high - low + 1 for low, high, _ in self.shared.runs(first, last))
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


def apply_subscription_command(state: PartitionState, stamp_ms: int, command: Sequence[Any]) -> Any:
    """Apply one of SUBSCRIPTION_COMMANDS; its result."""
    match command:
        case [Command.SHARE, name, subscription_id, offset, rules, has_filter]:
            return _share(state, name, subscription_id, offset, Rules(*rules), has_filter)
        case [Command.UNSHARE, name, subscription_id]:
            found = state.subscribed.get(name)
            if found is None or found.subscription_id > subscription_id:
                return False
            state.discards.delete(name, found.shared, state.next_offset)
            del state.subscribed[name], state.shared[name]
            state.resubscribed = True
            return True
        case [Command.SEEK, name, subscription_id, offset]:
            found = state.subscribed.get(name)
            if found is None or found.subscription_id != subscription_id:
                return None
            at = _within(state, offset)
            found.shared.dropped_now[SEEK] += skipped_by_seek(found.shared, at)
            found.shared.seek(at)
            found.shared.until = NO_FILTER if found.sifted == NO_FILTER else at
            state.transactions.hide(name)
            return at
        case [Command.SIFT, name, subscription_id, first, behind, unwanted]:
            found = state.subscribed.get(name)
            if found is None or (found.subscription_id, found.sifted) != (subscription_id, first):
                return False  # it was sought, or trimmed, since somebody looked at these records
            for low, high in unwanted:
                # leased: by a choice made for the subscription that had this name before
                found.shared.drop(stamp_ms, high, low, leased=True)
            found.shared.sifted_to(behind)
            return True
        case [Command.LETTERED, name, subscription_id, first, last]:
            found = state.subscribed.get(name)
            if found is None or found.subscription_id != subscription_id or not found.outbox.done(first, last):
                return False
            found.shared.given_up(first, last)
            return True
    raise NewerVersion(f"a command that this version does not know: {command!r}")


SUBSCRIPTION_COMMANDS = frozenset(range(Command.SHARE, Command.LETTERED + 1))


def _share(
    state: PartitionState, name: str, subscription_id: int, offset: int, rules: Rules, has_filter: bool
) -> bool:
    """Whether there is such a subscription now that was not there before."""
    found = state.subscribed.get(name)
    if found is not None and found.subscription_id >= subscription_id:
        return False
    if found is not None:
        state.discards.delete(name, found.shared, state.next_offset)
    at = _within(state, offset)
    shared = state.shared[name] = SharedSubscription(at)
    shared.rules = rules
    state.subscribed[name] = Subscribed(subscription_id, shared, at if has_filter else NO_FILTER)
    state.transactions.hide(name)
    state.resubscribed = True
    return True


def _within(state: PartitionState, offset: int) -> int:
    """The nearest offset that there is. The end is where readers find it, too: what transactions publish that are
    open is there with their commits only, and comes behind it."""
    return max(offset, state.start_offset) if offset <= state.next_offset else state.readable_next
