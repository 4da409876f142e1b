"""Selects the records to lease next: highest priority first, then lowest offset or the next tenant.

The replicated state knows nothing of a selection until its lease is applied, so the leader reserves the records in
the meantime to avoid selecting them twice. A double selection would be wasteful but safe, because
`SharedSubscription.lease` skips records that are already leased.

The offsets in `window.ready` can be leased, and those from `window.end` on were never delivered. State is stored
as ranges of offsets. A "budget" limits how many stored ranges a lease touches, which bounds the time to apply it.

A message group is delivered in order, so only its oldest record, its "head", is ready. In a fair queue
(node/delivery/fairness/), tenants take turns, and a record may "overtake" older ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from cluster.model.rules import STRICT_LOWEST_LEVEL
from cluster.model.subscription_settings import READ_COMMITTED
from node.delivery.fairness.fair_order import Admit, FairOrder, Selection
from node.delivery.record_state import LEASED
from node.delivery.subscription import SharedSubscription
from node.state.commands.declaration import ENTRY_RANGES_MAX
from node.structures.ranges import Range, extend, normalize

OLDEST_EVERY_RECORDS = 3
"""In a quorum queue, one record in this many is the oldest, so that high priorities cannot starve the rest."""


class _Next(NamedTuple):
    """Up to `limit` records of this priority, below the offset `end`, are selected next."""

    priority: int
    limit: int
    end: int


class LeaseSelector:
    """Picks the records of one subscription to lease next, and reserves them so that none is picked twice."""

    __slots__ = ("_is_fair", "_shared", "is_limited", "large")

    def __init__(self, shared: SharedSubscription, *, is_fair: bool = True) -> None:
        """Without `is_fair`, tenants take no turns even in a fair queue."""
        self._shared = shared
        self._is_fair = is_fair
        self.large = False
        """Whether the higher in-flight limits apply, which need spare memory."""
        self.is_limited = False
        """Whether the last call of `available` found records that a full window holds back."""

    @property
    def reserved_count(self) -> int:
        """The number of records that are reserved for consumers, and not for eviction."""
        return self._shared.window.reserved.count - self._shared.evicting

    def reset(self) -> None:
        """Release all reservations, because leadership changed and pending proposals will not report back."""
        self.release(list(self._shared.window.reserved))  # avoids scanning the whole backlog

    def available(self, next_offset: int) -> int:
        """Return how many records below `next_offset` can be selected now."""
        shared = self._shared
        next_offset = self._end(next_offset)
        undelivered = next_offset - shared.window.end
        if undelivered > 0:
            for first, last in shared.window.reserved.ranges_from(shared.window.end):
                undelivered -= last - first + 1
        # Never-delivered records can be selected only as far as the window has room for them.
        fresh = min(undelivered, self._capacity()) if undelivered > 0 else 0
        self.is_limited = undelivered > 0 and not fresh
        fair = shared.fair
        if fair is not None and fair.permits is not None and self._is_fair and not fair.permits.count:
            return 0
        return self._within_rules(shared.window.ready.count + fresh)

    def choose(
        self, limit: int, next_offset: int, ranges_max: int = ENTRY_RANGES_MAX, admit: Admit | None = None
    ) -> list[Range]:
        """Reserve up to `limit` records below `next_offset`, as at most `ranges_max` normalized ranges.

        Only records of one priority are selected. `next_offset` may include uncommitted batches, because the
        lease follows them in the log. In a fair queue, `admit` can end the selection early.
        """
        shared = self._shared
        next_offset = self._end(next_offset)
        limit = self._within_rules(limit)
        if not limit:
            return []
        priority = 0
        if not shared.window.ready.has_default_priority_only:
            priority, limit, next_offset = self._next_priority(limit, next_offset)
        if shared.fair is not None and self._is_fair:
            selection = Selection(priority, limit, self._overtaking_end(next_offset, limit), ranges_max, admit)
            return self._choose_fairly(shared.fair, selection, next_offset)
        return self._choose_oldest(priority, limit, next_offset, ranges_max)

    def choose_requeued(self, consumer: str, lease_id: int, first: int, last: int) -> list[Range]:
        """Reserve a consumer's leased records, if `choose` would take them first once they are requeued."""
        shared = self._shared
        window = shared.window
        is_by_age = not (
            window.attributes or window.suspects or shared.fair is not None or shared.rules.max_leased
        )
        if not is_by_age or shared.rules.paused or window.ready.count or window.reserved.count:
            return []
        runs = window.runs(first, last)
        if len(runs) != 1 or runs[0][:2] != (first, last):
            return []
        _, _, state = runs[0]
        is_held = state.kind == LEASED and state.lease_id == lease_id and state.consumer == consumer
        return self._reserve([(first, last)], ENTRY_RANGES_MAX) if is_held else []

    def next_suspect(self, limit: int, next_offset: int) -> tuple[int, int]:
        """Find the next suspected poison message, in the order of `choose`.

        A suspect is a record whose lease was lost, as when its consumer crashed. Returns two numbers: how many
        ordinary records come before it (at most `limit`), and how many leases in a row it has lost. The second is
        0 if no suspect is found.
        """
        shared = self._shared
        if shared.fair is not None:
            priority, _, end = self._next_priority(limit, self._end(next_offset))
            # The result is about the very next record, or None if the tenants take no turn and age decides.
            lost_leases = shared.fair.next_suspicion(priority, self._overtaking_end(end, limit))
            if lost_leases == 0:  # the next record is no suspect, and the selection will stop before any
                return limit, 0
            if lost_leases is not None:  # the next record is a suspect
                return 0, lost_leases
        # The queue is not fair, or `next_suspicion` returned None. Either way, the oldest record is next.
        return shared.window.next_suspect(limit, ENTRY_RANGES_MAX)

    def _next_priority(self, limit: int, end: int) -> _Next:
        """Decide which priority to select from. It is the highest that a limit per key allows.

        An AMQP quorum queue gives its oldest record a turn now and then, unless it has `strict_priorities`.
        Records stored under that setting have priorities from STRICT_LOWEST_LEVEL up.
        """
        shared = self._shared
        ready = shared.window.ready
        highest, _ = next(ready.levels())
        if self._is_fair and shared.fair is not None and shared.fair.permits is not None:
            return _Next(shared.fair.permitted_priority() or 0, limit, end)
        # `selected` counts the records that were selected so far. It is None except in a quorum queue.
        if shared.selected is None:
            return _Next(highest, limit, end)
        if highest >= STRICT_LOWEST_LEVEL:
            return self._before_setting_change(limit, end) or _Next(highest, limit, end)
        if ready.default_level:  # records of priority 0 are waiting
            before_oldest_is_due = OLDEST_EVERY_RECORDS - 1 - shared.selected % OLDEST_EVERY_RECORDS
            limit = min(limit, before_oldest_is_due)
            if not limit:  # it is the oldest record's turn
                return _Next(ready.priority_of_oldest(), 1, end)
        return _Next(highest, limit, end)

    def _before_setting_change(self, limit: int, end: int) -> _Next | None:
        """Select the older records first if `strict_priorities` changed while records waited. Else return None.

        Records stored with and without that setting have separate priority levels, which cannot be compared.
        """
        ready = self._shared.window.ready
        # The oldest range of ready offsets at each priority.
        oldest_ranges = {priority: next(iter(level)) for priority, level in ready.levels() if level}
        strict_firsts = [
            first for priority, (first, _) in oldest_ranges.items() if priority >= STRICT_LOWEST_LEVEL
        ]
        other_firsts = [first for priority, (first, _) in oldest_ranges.items() if priority < STRICT_LOWEST_LEVEL]
        if not other_firsts:
            return None
        # Each kind of record has an oldest offset. The later of the two is where the setting changed.
        change = max(min(strict_firsts), min(other_firsts))
        # Among the records from before the change, the highest priority goes first.
        priority = max(priority for priority, (first, _) in oldest_ranges.items() if first < change)
        first, last = oldest_ranges[priority]
        return _Next(priority, min(limit, last - first + 1), min(end, change))

    def _choose_fairly(self, fair: FairOrder, selection: Selection, next_offset: int) -> list[Range]:
        priority = selection.priority
        ranges_max = selection.ranges_left
        if ranges_max <= 0:
            return []
        fair.select(selection)  # fills in `ranges` and `oldest_records`, and uses up `budget`
        for first, last in selection.ranges:
            self._shared.window.ready.remove_at_priority(priority, first, last)
        chosen = self._reserve(selection.ranges, ranges_max)
        if selection.oldest_records:  # this many more are to be selected by age
            chosen += self._choose_oldest(
                priority, selection.oldest_records, next_offset, max(1, selection.ranges_left)
            )
        return normalize(chosen)

    def _overtaking_end(self, next_offset: int, limit: int) -> int:
        """Return the offset below which records may overtake. If the window is full, only those inside it may."""
        return next_offset if self._capacity() >= limit else min(next_offset, self._shared.window.end)

    def _choose_oldest(self, priority: int, limit: int, next_offset: int, ranges_max: int) -> list[Range]:
        shared = self._shared
        chosen = shared.window.ready.take(priority, limit, ranges_max)
        if priority:  # only a selection at priority 0 goes on to the never-delivered records
            return self._reserve(chosen, ranges_max)
        # Fill up with records that were never delivered, from the gaps between the reserved ranges.
        left = min(limit - sum([last - first + 1 for first, last in chosen]), self._capacity())
        offset = shared.window.end
        while left > 0 and offset < next_offset and len(chosen) < ranges_max:
            reserved = shared.window.reserved.ranges_from(offset)
            # If no reserved range follows, the gap ends at `next_offset`.
            reserved_first, reserved_last = next(reserved, (next_offset, next_offset))
            last = min(reserved_first, next_offset, offset + left) - 1
            if offset <= last:
                left -= last - offset + 1
                if chosen:
                    extend(chosen, offset, last)
                else:  # the usual case, which saves a call
                    chosen.append((offset, last))
            offset = reserved_last + 1
        return self._reserve(chosen, ranges_max)

    def first_new(self) -> int:
        """Return the lowest offset that was never delivered and is not reserved."""
        window = self._shared.window
        reserved = next(window.reserved.ranges_from(window.end), None)
        if reserved is None:
            return window.end
        first, last = reserved
        is_window_end_reserved = first <= window.end
        return last + 1 if is_window_end_reserved else window.end

    def choose_groups(self, limit: int, next_offset: int, ranges_max: int, now_ms: int) -> list[Range]:
        """Like `choose`, but take as many records of one message group as possible before the next group."""
        window = self._shared.window
        fair = self._shared.fair
        limit = min(limit, ranges_max)
        offsets: list[int] = []
        while len(offsets) < limit:
            chosen = self._choose_head(next_offset)
            if not chosen:
                break
            head, _ = chosen[0]
            offsets.append(head)
            if fair is not None and fair.permits is not None:  # each record needs a permit of its own key
                continue
            # Add the records that follow the head in its message group.
            for offset in islice(window.followers(now_ms, head), limit - len(offsets)):
                window.reserved.add(offset, offset)
                offsets.append(offset)
        return normalize((offset, offset) for offset in offsets)

    def _end(self, next_offset: int) -> int:
        """Return the offset at which a filter's progress or an open transaction stops the selection."""
        shared = self._shared
        end = min(next_offset, shared.window.filtered_until)
        if shared.rules.isolation == READ_COMMITTED and shared.uncommitted is not None:
            _, open_transactions = shared.uncommitted
            first_open = open_transactions.first
            return end if first_open is None else min(end, first_open)
        return end

    def _within_rules(self, records: int) -> int:
        """Return how many of `records` the subscription's pause and `max_leased` allow."""
        window = self._shared.window
        rules = self._shared.rules
        if rules.paused:
            return 0
        if not rules.max_leased:
            return records
        room = rules.max_leased - window.leased_count - window.reserved.count
        return max(0, min(records, room))

    def _choose_head(self, next_offset: int) -> list[Range]:
        """Reserve the first record of the message group whose turn it is."""
        window = self._shared.window
        if window.ready.count < 2 or not len(window.attributes.groups) or self._shared.fair is not None:
            return self.choose(1, next_offset)  # no groups compete for the turn, or the fair order decides
        head = self._shared.group_turns.next(self._ready_heads(), window.ready.count)
        window.ready.remove(head, head)
        return self._reserve([(head, head)], 1)

    def _ready_heads(self) -> Iterator[tuple[int, bool]]:
        """Yield the offset of each ready record, and whether it has been delivered before."""
        window = self._shared.window
        for first, last in window.ready:
            for offset in range(first, last + 1):
                _, _, state = window.runs(offset, offset)[0]
                yield offset, state.deliveries > 0

    def _reserve(self, chosen: list[Range], budget: int) -> list[Range]:
        chosen = self._within_budget(chosen, budget)
        for first, last in chosen:
            self._shared.window.reserved.add(first, last)
            if self._shared.selected is not None:
                self._shared.selected += last - first + 1
        return chosen

    def release(self, ranges: Iterable[Range], *, all_leased: bool = False) -> None:
        """End a reservation after its lease was applied or failed, making unleased records available again.

        `all_leased` skips the search for unleased records. Releasing unreserved ranges is harmless.
        """
        shared = self._shared
        for first, last in ranges:
            shared.window.reserved.remove(first, last)
            if first < shared.window.end and not all_leased:  # inside the window, unleased records become ready
                shared.window.offer(first, last)
            # Beyond the window, only a fair queue needs to be told that the records can be selected again.
            if shared.fair is not None and last >= shared.window.end:
                shared.fair.backlogs.on_available(first, last)

    def _within_budget(self, chosen: list[Range], budget: int) -> list[Range]:
        """Cut `chosen` so that leasing it updates about `budget` stored ranges. The rest stays available."""
        shared = self._shared
        for index, (first, last) in enumerate(chosen):
            cost = shared.cost(first, last)
            if shared.gaps:  # offsets that compaction has removed
                cost += shared.gaps.count_overlapping(first, last)
            if cost > budget:
                until = self._budget_end(first, max(1, budget))
                if until <= last:  # the offsets from `until` on do not fit
                    shared.window.put_back(until, last)
                    for low, high in chosen[index + 1 :]:
                        shared.window.put_back(low, high)
                    return [*chosen[:index], (first, until - 1)]
            budget = max(0, budget - cost)
        return chosen

    def _budget_end(self, first: int, budget: int) -> int:
        until = self._shared.chunk_end(first, budget)
        return min(until, self._shared.gaps.chunk_end(first, budget)) if self._shared.gaps else until

    def _capacity(self) -> int:
        """Return how many more never-delivered records may be selected before the in-flight limit is reached."""
        window = self._shared.window
        # The window limits both its offset ranges and its records. Reservations count toward both.
        if window.reserved.count:
            reserved_ranges = len(window.reserved)
            if window.free_range_capacity(self.large) <= reserved_ranges:
                return 0
        return max(0, window.free_capacity(self.large) - window.reserved.count)
