"""Decides whose records a fair queue delivers next. Only the leader has this state, and no guarantee needs it.

An ordinary queue delivers "by age", oldest first. In a fair queue, each record names a tenant, such as a customer.
Within a priority, the tenants take turns, and each gets its own oldest records. Two rules refine that:

- A tenant that holds its share of the records in flight misses turns. Equal turns alone would let one
  tenant's slow messages occupy every worker. It misses only so many in a row, so it does not starve.
- A record "overtakes" if it is delivered before older ones. That costs extra time, as for a disk read, which is
  charged to the "overtaking budget" (overtaking.py). While that budget is used up, the turns pause and delivery is
  by age. A tenant that gets records in that way has had its turn.

Under a rate limit per key, a tenant needs a permit for each record, and nothing is delivered by age.

Other terms:

- A "selection" chooses the records of one lease, which is one batch for one consumer.
- A record is "listed" once its offset is in its tenant's backlog. A listed offset is "stale" if the record is no
  longer available.
- A tenant that had no backlog is "new" until its first turn.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple, Protocol

from msgspec import Struct, field

from node.delivery.fairness.backlogs import TenantBacklogs
from node.delivery.fairness.noisy_tenants import NoisyTenants
from node.delivery.fairness.overtaking import RANGE_US, OvertakingBudget, ReadCost
from node.delivery.fairness.rotation import Rotation, Tenant
from node.delivery.inflight_window import InflightWindow
from node.structures.ranges import Range, extend
from node.structures.run_map import HIGHEST_OFFSET

PASS_US = 5
"""What the overtaking budget is charged for passing over a tenant that has already got records by age."""
BY_AGE_MS = 1_000
"""For this long after the overtaking budget ran out, a tenant's stale records are taken to have been delivered.

Delivery by age does not update the tenants' backlogs, so a tenant's oldest records just turn out to be gone.
Within this time, that uses up its turn. At other times, they count as expired or purged, and it keeps its turn.
"""
STEPS_MAX = 2_000
"""Maximum turns and stale ranges that one selection goes through."""
BUSIEST_TENANTS = 10
REPORT_MS = 1_000
REPORT_TENANTS_MAX = 1_000
"""With more tenants, the report of the busiest ones is reused for REPORT_MS."""

Admit = Callable[[int, int], int]
"""Returns how many of the records (first, last) fit into a consumer's batch."""


class KeyPermits(Protocol):
    """A partition's permits under a rate limit per key (node/partition/rate_limits/)."""

    count: int

    def of(self, key: bytes) -> int: ...
    def want(self, key: bytes) -> None: ...


class TenantLoad(NamedTuple):
    name: bytes
    ready: int
    leased: int


class Selection(Struct):
    """The limits and the result of one call of `FairOrder.select`."""

    priority: int
    records_left: int
    end: int
    """No record at or after this offset may overtake others."""
    ranges_left: int
    """How many more offset ranges of the queue's state the lease may change, which bounds the time to apply it."""
    admit: Admit | None = None
    is_blocked: bool = False
    """Whether the next record must not join this batch. Its tenant keeps the turn."""
    is_out_of_time: bool = False
    """Whether the time for overtaking is used up."""
    oldest: int = 0
    """The oldest available offset of this priority."""
    batches: set[int] = field(default_factory=set)
    """The stored batches whose disk read has already been charged to the overtaking budget."""
    steps_left: int = field(default_factory=lambda: STEPS_MAX)
    ranges: list[Range] = field(default_factory=list)
    """The selected records, in the order of the turns."""
    oldest_records: int = 0
    """How many records the caller must add to `ranges` by age."""


class FairOrder:
    def __init__(
        self,
        window: InflightWindow,
        cost: Callable[[int, int], int],
        read_cost_us: ReadCost,
        now_ms: Callable[[], int],
    ) -> None:
        """`cost` estimates the stored ranges that a lease of (first, last) touches."""
        self._window = window
        self._cost = cost
        self._now_ms = now_ms
        self.backlogs = TenantBacklogs(window)
        self.first_local = 0
        """The first offset on the local disk. Earlier ones are in the archive, which is only read in order."""
        self.waits_until_ms = 0
        """A new leader first reads its records' tenants. Deliveries wait for that at most until this time."""
        self._may_take_suspect = False  # whether the next selection may include a suspect
        self._is_next_record_fixed = False  # whether `select` must begin with the one that `next_suspicion` saw
        # A tenant is "noisy" while it holds its share of the records in flight, and so misses turns.
        self._noisy = NoisyTenants(self.backlogs.index)
        self._read_cost_us = read_cost_us
        self._by_age_until_ms = 0
        self._overtaking = OvertakingBudget()
        self.in_order_end = 0
        """Roughly the offset that delivery by age has reached. The dispatcher reads ahead on disk only below it.
        """
        self._report: list[TenantLoad] = []
        self._report_until_ms = 0
        self.permits: KeyPermits | None = None
        self.selected: Counter[bytes] = Counter()
        """By tenant, the records selected in this turn of the leader, which uses up their permits afterwards."""

    def set_permits(self, permits: KeyPermits | None) -> None:
        if permits is not self.permits:
            self.permits = permits
            for rotation in self.backlogs.rotations.values():
                for name in rotation.tenants:
                    rotation.unpark(name)

    def permitted_priority(self) -> int | None:
        """Return the highest priority whose next tenant has a permit, and park the tenants before that one."""
        self.backlogs.list_some()
        for priority, rotation in sorted(self.backlogs.rotations.items(), reverse=True):
            selection = Selection(priority, records_left=1, end=self.backlogs.index.end, ranges_left=1)
            while rotation.in_line and selection.steps_left > 0:
                selection.steps_left -= 1
                tenant = rotation.current()
                self._head(tenant, selection)  # drops its stale offsets
                if not tenant.offsets:
                    rotation.remove_current()
                elif not self._park_without_permit(tenant, rotation):
                    return priority
        return None

    def has_unexamined(self, next_offset: int) -> bool:
        """Return whether any record below `next_offset` may belong to a tenant that is not parked."""
        backlogs = self.backlogs
        is_reading = backlogs.index.end < min(next_offset, self._window.filtered_until) or bool(backlogs.unlisted)
        return is_reading or any(rotation.in_line for rotation in backlogs.rotations.values())

    def _park_without_permit(self, tenant: Tenant, rotation: Rotation) -> bool:
        if self.permits is None or self.permits.of(tenant.name) > self.selected[tenant.name]:
            return False
        rotation.park_current()
        self.permits.want(tenant.name)
        return True

    @property
    def is_waiting(self) -> bool:
        return self.waits_until_ms > 0 and self._now_ms() < self.waits_until_ms

    def select(self, selection: Selection) -> None:
        """Take turns until a limit of `selection` is reached. The caller reserves the records."""
        wanted = selection.records_left
        rotation = self._prepare(selection)
        self._is_next_record_fixed = False
        if self.permits is not None:
            if rotation is not None:
                self.in_order_end = selection.oldest + wanted
                self._take_permitted_turns(self.permits, rotation, selection)
                self.backlogs.listed -= wanted - selection.records_left
            return
        if rotation is None:  # all records go by age
            selection.oldest_records = wanted
            self.in_order_end = HIGHEST_OFFSET  # so the dispatcher may read ahead at any offset
            return
        self.in_order_end = selection.oldest + wanted
        # If the whole backlog fits into this selection, its order is irrelevant, unless a suspect or `admit` may
        # end the selection early. The turns are then skipped, and all records go by age.
        fits_all = self.in_order_end >= self.backlogs.index.end  # it reaches the end of the indexed records
        if not fits_all or self._window.suspects or selection.admit is not None:
            self._take_turns(rotation, selection)
        turns_took_nothing = selection.records_left == wanted and not selection.is_blocked
        if selection.is_out_of_time or turns_took_nothing:  # the rest is delivered by age
            selection.oldest_records += selection.records_left
            selection.records_left = 0
        selected = wanted - selection.records_left
        self.backlogs.listed -= selected

    def _take_turns(self, rotation: Rotation, selection: Selection) -> None:
        turn_records = max(1, selection.records_left // len(rotation.tenants))
        while selection.records_left > 0 and selection.ranges_left > 0 and not selection.is_blocked:
            if selection.is_out_of_time:
                if not rotation.prefer_new():  # only new tenants may overdraw the overtaking budget
                    return
                selection.is_out_of_time = False
            tenant = self._next_tenant(rotation, selection)
            if tenant is None:
                return
            records = min(turn_records, selection.records_left)
            if tenant.was_served:  # it got records by age, which counts as its turn
                has_had_turn = self._spend(PASS_US, tenant, selection)
            elif (tenant.offsets.first or 0) >= selection.end:
                # Even its oldest record is too new to overtake. Fill its turn with the queue's oldest records.
                selection.oldest_records += records
                selection.records_left -= records
                has_had_turn = True
            else:
                has_had_turn = self._take(tenant, selection, records) > 0
            if has_had_turn:
                tenant.turns_skipped = 0
                rotation.end_turn()

    def _take_permitted_turns(self, permits: KeyPermits, rotation: Rotation, selection: Selection) -> None:
        turn_records = max(1, selection.records_left // max(1, rotation.in_line))
        empty_turns_left = rotation.in_line  # a turn is empty if the tenant's records cannot overtake now
        while selection.records_left > 0 and selection.ranges_left > 0 and empty_turns_left > 0:
            tenant = self._next_tenant(rotation, selection)
            if tenant is None:
                return
            permitted = permits.of(tenant.name) - self.selected[tenant.name]
            taken = self._take(tenant, selection, min(turn_records, selection.records_left, permitted))
            self.selected[tenant.name] += taken
            if taken or not selection.is_blocked:
                tenant.turns_skipped = 0
                rotation.end_turn()
            if selection.is_blocked:
                return
            if not taken:
                empty_turns_left -= 1

    def next_suspicion(self, priority: int, end: int) -> int | None:
        """Tell the caller, before it calls `select`, whether the next record is a suspect.

        The result is the record's "suspicion": how many of its leases in a row were lost. With a number, the next
        `select` is bound to begin with this record.

        - Above 0: the record is a suspect.
        - 0: it is an ordinary record, and that `select` will stop before any suspect.
        - None: delivery is by age, so the caller must look at the oldest record itself.
        """
        selection = Selection(priority, records_left=1, end=end, ranges_left=1)
        self._may_take_suspect = True
        self._is_next_record_fixed = False
        if (rotation := self._prepare(selection)) is None:
            return None
        while (tenant := self._next_tenant(rotation, selection)) is not None:
            tenant.was_served = False  # keeps `select` from passing over this tenant
            if (head := self._head(tenant, selection)) is not None:
                first, _ = head
                suspicion = self._suspicion(first)
                self._may_take_suspect = suspicion > 0
                self._is_next_record_fixed = True
                return suspicion
            if tenant.offsets:  # its records cannot overtake now
                break
        return None

    def busiest(self) -> list[TenantLoad]:
        """Estimate which tenants have the most records that are available or in flight."""
        if self.backlogs.tenant_count > REPORT_TENANTS_MAX and self._now_ms() < self._report_until_ms:
            return self._report
        ready = self.backlogs.largest(count=REPORT_TENANTS_MAX // 10)
        leased = self.backlogs.index.in_flight()
        busiest = (ready + leased).most_common(BUSIEST_TENANTS)
        self._report = [TenantLoad(name, ready[name], leased[name]) for name, _ in busiest]
        self._report_until_ms = self._now_ms() + REPORT_MS
        return self._report

    def _prepare(self, selection: Selection) -> Rotation | None:
        """Return the tenants that take turns, or None to deliver by age."""
        backlogs = self.backlogs
        backlogs.list_some()
        # A record that is not in its tenant's list yet must not be overtaken by that tenant's later records.
        if (unlisted := backlogs.unlisted.first) is not None:
            selection.end = min(selection.end, unlisted)
        rotation = backlogs.rotations.get(selection.priority)
        if rotation is None or not rotation.tenants:
            return None
        oldest = self._window.next_available(selection.priority, 0, selection.end)
        if oldest is None:
            return None
        oldest_offset, _ = oldest
        if oldest_offset < self.first_local:
            return None
        if not self._is_next_record_fixed:  # an update could change whose turn it is
            self._noisy.update(rotation, selection.records_left, self._now_ms())
        self._overtaking.refill(self._now_ms())
        selection.oldest = oldest_offset
        return rotation

    def _next_tenant(self, rotation: Rotation, selection: Selection) -> Tenant | None:
        """Pass over the tenants that are empty or must miss a turn, and return the one whose turn it is."""
        while rotation.in_line and selection.steps_left > 0:
            selection.steps_left -= 1
            tenant = rotation.current()
            gone = tenant.offsets.remove_below(selection.oldest)  # a count of its stale offsets
            if gone and self._now_ms() < self._by_age_until_ms:  # see BY_AGE_MS
                tenant.was_served = True
            if not tenant.offsets:
                rotation.remove_current()
            elif self.permits is not None and self._park_without_permit(tenant, rotation):
                continue
            elif self._noisy.must_skip(tenant, rotation):
                tenant.turns_skipped += 1
                rotation.end_turn()
            else:
                return tenant
        return None

    def _spend(self, cost_us: int, tenant: Tenant, selection: Selection) -> bool:
        """Charge the overtaking budget. If it is used up, switch to delivery by age and return False."""
        if self.permits is not None or self._overtaking.spend(cost_us, is_new_tenant=tenant.is_new):
            return True
        selection.is_out_of_time = True
        self._by_age_until_ms = self._now_ms() + BY_AGE_MS
        return False

    def _overtaking_cost_us(self, offset: int, selection: Selection) -> int:
        """Return how much more it costs to deliver this record than the oldest one."""
        if offset == selection.oldest:
            return 0
        new_range_us = 0
        if selection.ranges:
            _, last_selected = selection.ranges[-1]
            if offset == last_selected + 1:  # it only extends the last range
                return 0
            new_range_us = RANGE_US
        if self._suspicion(offset):  # a suspect costs nothing, so that the budget cannot take its turn away
            return 0
        return new_range_us + self._read_cost_us(offset, selection.batches)

    def _take(self, tenant: Tenant, selection: Selection, records: int) -> int:
        """Add up to `records` of a tenant's oldest records to the selection, and return their number."""
        taken = 0
        while taken < records and selection.ranges_left > 0:
            head = self._head(tenant, selection)
            if head is None:
                break
            first, last = head
            if not self._spend(self._overtaking_cost_us(first, selection), tenant, selection):
                break
            last = self._last_fitting(selection, first, min(last, first + records - taken - 1))
            if last < first:
                selection.is_blocked = True
                break
            tenant.offsets.remove_below(last + 1)
            extend(selection.ranges, first, last)
            selection.ranges_left -= self._cost(first, last)
            taken += last - first + 1
        selection.records_left -= taken
        self._noisy.on_taken(tenant, taken)
        return taken

    def _head(self, tenant: Tenant, selection: Selection) -> Range | None:
        """Drop a tenant's stale offsets, and return its first available records below the selection's end."""
        while tenant.offsets and selection.steps_left > 0:
            first, last = next(iter(tenant.offsets))
            available = self._window.next_available(selection.priority, first, selection.end)
            if available is None:
                tenant.offsets.remove_below(selection.end)
                return None
            available_first, available_last = available
            if available_first == first:
                return first, min(last, available_last)
            tenant.offsets.remove_below(available_first)
            selection.steps_left -= 1
        return None

    def _last_fitting(self, selection: Selection, first: int, last: int) -> int:
        """Return the last offset of first..last that may join the batch, or `first - 1` if none may.

        The range ends before a suspect, which could fail the others of its batch, or where the batch is full.
        """
        if self._window.suspects:
            if self._suspicion(first) and not self._may_take_suspect:
                return first - 1
            # Stop where the record state changes, since the next record may be a suspect.
            next_state_change = self._window.states.chunk_end(first, runs=0)
            last = min(last, next_state_change - 1)
        if selection.admit is not None:
            return first + selection.admit(first, last) - 1
        return last

    def _suspicion(self, offset: int) -> int:
        state = self._window.states.get(offset)
        return state.suspicion if state is not None else 0
