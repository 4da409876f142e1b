"""Leases that the leader keeps to itself: those of queues with `leases="soft"`.

    chosen ──(a majority: it still leads)──> with a consumer ──ack──> done: the log learns which offsets (ACK_SOFT)
                                                   │
                                                   └─ anything else ──> written into the log (MAKE_DURABLE):
                                                                        a lease like all others

To the log, what is leased softly is free. So a soft lease lives among acknowledgements only: any other command of
a turn stands behind those that write down what it may touch, and unless it is a lease, nothing is leased softly
until it is applied. What is held for SOFT_MS is written down in any case, so deadlines, too, are the log's. Leases
are written down in the order in which they were given.

Without the majority's word, which costs no disk, a leader that does not know yet that it is none any more would
hand out what its successor's consumers have acknowledged.

A leader that is gone takes its soft leases along: what they held is free, and is delivered again. Their ids belong
to entries that it had committed, so no other leader gives them, and whoever settles them late has lost them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any

from node.delivery.subscription import LeaseItem, Settled, SharedSubscription
from node.dispatch.command_chunks import ENTRY_RANGES_MAX, SETTLING, Waiter, Waiting, ignore_result, together
from node.records.entries import LEASE_POSITIONS, Command
from node.structures.ranges import Range
from plait.wire.errors import PlaitError

if TYPE_CHECKING:
    from node.dispatch.dispatcher import Grant

SOFT_MS = 1_000
"""How long a lease stays soft at the most, in milliseconds."""
SOFT_RANGES_MAX = 1_000
"""Ranges that are leased softly in one partition at a time: they may all have to be written down in one turn."""

HandOut = Callable[[str, str, int, list[tuple[int, int, int]]], None]
"""Delivers to a consumer (its id, the subscription, the lease id) what is leased to it."""


@dataclass(slots=True, eq=False)
class SoftLease:
    """One of them. Its records are promised (node/dispatch/lease_selector.py) and count as reserved until they are settled."""

    grant: Grant
    shared: SharedSubscription
    lease_ms: int
    leased_ms: int
    left: int
    """Records that are not acknowledged."""
    lease_id: int = 0
    """0: it waits for the majority's word, and is none yet."""

    @property
    def due_ms(self) -> int:
        """The stamp at which it is to be written down."""
        return self.leased_ms + min(self.lease_ms, SOFT_MS)


class SoftLeases:
    """Of one partition."""

    def __init__(self, hand_out: HandOut) -> None:
        self._hand_out = hand_out
        self._held: dict[int, SoftLease] = {}  # by lease id
        self._writing: dict[int, SoftLease] = {}  # likewise: those that are on their way into the log
        self._asked: dict[int, list[SoftLease]] = {}  # by question to the majority: those that wait for its word
        self._questions = 0
        self.clear()

    def clear(self) -> None:
        """This replica leads no more."""
        self.entry = 0
        """The last entry that this leader proposed and has applied; 0: there is none yet."""
        self.due_ms: int | None = None
        """The stamp at which some are to be written down."""
        self._held.clear()
        self._writing.clear()
        self._asked.clear()
        self._ranges = 0  # that are in `_held`
        self._last_id = 0
        self._others = 0  # commands under way, but for leases and settlements
        self._now_ms = 0  # stamp of the last turn

    def __bool__(self) -> bool:
        return bool(self._held or self._writing)

    @property
    def is_open(self) -> bool:
        """Something can be leased softly in this turn."""
        ids_end = (self.entry + 1) * LEASE_POSITIONS
        has_room = self._ranges < SOFT_RANGES_MAX and self._last_id + ENTRY_RANGES_MAX < ids_end
        return self.entry > 0 and not self._others and has_room

    def holders(self) -> list[str]:
        """The consumers that have any."""
        return [lease.grant.consumer.consumer_id for lease in (*self._held.values(), *self._writing.values())]

    def records(self, subscription: str) -> int:
        """How many records of a subscription are held so."""
        leases = (*self._held.values(), *self._writing.values())
        return sum(lease.left for lease in leases if lease.grant.consumer.subscription == subscription)

    def holds(self, lease_id: int) -> bool:
        """The log does not know this lease yet."""
        return lease_id in self._held or lease_id in self._writing

    def ask(self, leases: list[SoftLease]) -> int:
        """These wait until a majority has confirmed that this replica leads; the question's number."""
        self._questions += 1
        self._asked[self._questions] = leases
        return self._questions

    def answered(self, question: int) -> list[SoftLease]:
        """Those that waited for that answer; none, if this replica's time as leader has ended since."""
        return self._asked.pop(question, [])

    def begin(self, lease: SoftLease) -> bool:
        """Lease what was chosen for a consumer, and deliver it. False: nothing was done, the log has to decide."""
        grant = lease.grant
        runs = lease.shared.window.would_lease(lease.leased_ms, grant.ranges) if self.is_open else []
        if sum(last - first + 1 for first, last, _ in runs) != grant.records:
            return False  # some of it has expired, or was purged meanwhile
        # Ids rise in the order of deliveries, with those of the log: consumers go by that (node/routing/consumer_proxy.py).
        lease.lease_id = self._last_id = max(self._last_id + 1, self.entry * LEASE_POSITIONS + ENTRY_RANGES_MAX)
        self._hold(lease)
        self.due_ms = lease.due_ms if self.due_ms is None else min(lease.due_ms, self.due_ms)
        self._hand_out(grant.consumer.consumer_id, grant.consumer.subscription, lease.lease_id, runs)
        return True

    def settling(self, command: list[Any], waiter: Waiter) -> Iterable[Waiting]:
        """A command, or two: an acknowledgement of what is leased softly goes by offsets."""
        if command[0] != Command.ACK or not self._held:
            return ((command, waiter),)
        kind, subscription, items = command
        softly: list[LeaseItem] = []
        others: list[LeaseItem] = []
        for item in items:
            (softly if self._has(subscription, *item) else others).append(item)
        if not softly:
            return ((command, waiter),)
        told = together(2, waiter) if others else waiter
        acked = [Command.ACK_SOFT, subscription, softly], partial(self._acked, softly, told)
        return (acked, ([kind, subscription, others], told)) if others else (acked,)

    def in_order(self, commands: list[Waiting], stamp_ms: int) -> list[Waiting]:
        """The commands of a turn, behind those that write down the soft leases that they may touch."""
        self._now_ms = stamp_ms
        last = self._due(stamp_ms)
        for at, (command, waiter) in enumerate(commands):
            if command[0] in SETTLING:
                if self._held and command[0] != Command.ACK_SOFT:
                    last = max(last, *(item[0] for item in command[2] if item[0] in self._held), 0)
                continue
            last = self._last_id
            if command[0] != Command.LEASE:
                self._others += 1
                commands[at] = command, partial(self._applied, waiter)
        leases = sorted(lease_id for lease_id in self._held if lease_id <= last)
        if not leases:
            return commands
        acks = [each for each in commands if each[0][0] == Command.ACK_SOFT]
        others = [each for each in commands if each[0][0] != Command.ACK_SOFT]
        return [*acks, *chain.from_iterable(map(self._write_down, leases)), *others]

    # inside

    def _due(self, stamp_ms: int) -> int:
        """The last one that was held for long, or soon will have been, to write seldom; 0: none was."""
        if self.due_ms is None or stamp_ms < self.due_ms:
            return 0
        soon_ms = stamp_ms + SOFT_MS // 2
        last = max((lease_id for lease_id, lease in self._held.items() if lease.due_ms <= soon_ms), default=0)
        self.due_ms = min(
            (lease.due_ms for lease_id, lease in self._held.items() if lease_id > last), default=None
        )
        return last

    def _has(self, subscription: str, lease_id: int, first: int, last: int) -> bool:
        lease = self._held.get(lease_id)
        if lease is None or lease.grant.consumer.subscription != subscription:
            return False
        at = bisect_left(lease.grant.ranges, (first + 1,)) - 1  # the last one that begins there or before
        return at >= 0 and first <= last <= lease.grant.ranges[at][1]

    def _hold(self, lease: SoftLease) -> None:
        self._held[lease.lease_id] = lease
        self._ranges += len(lease.grant.ranges)

    def _let_go(self, lease_id: int) -> SoftLease:
        lease = self._held.pop(lease_id)
        self._ranges -= len(lease.grant.ranges)
        if not self._held:
            self.due_ms = None
        return lease

    def _acked(self, items: Iterable[LeaseItem], waiter: Waiter, result: Settled | PlaitError) -> None:
        for lease_id, first, last in items if isinstance(result, Settled) else ():
            lease = self._held.get(lease_id)
            if lease is not None:  # otherwise it is on its way into the log, and lets go of all when it is there
                settled = lease.shared.window.promised.remove(first, last)
                lease.grant.consumer.reserved -= settled
                lease.left -= settled
                if not lease.left:
                    self._let_go(lease_id)
        waiter(result)

    def _write_down(self, lease_id: int) -> list[Waiting]:
        lease = self._writing[lease_id] = self._let_go(lease_id)
        consumer = lease.grant.consumer
        whose = [Command.MAKE_DURABLE, consumer.subscription, consumer.consumer_id, lease.lease_ms]
        commands = [[*whose, ranges, lease_id, lease.leased_ms] for ranges in _in_portions(lease)]
        last = commands.pop()  # all are proposed, or none
        return [*((command, ignore_result) for command in commands), (last, partial(self._written, lease))]

    def _written(self, lease: SoftLease, result: Any) -> None:
        """It is the log's: what of it is free now, or was acknowledged before, is promised no more."""
        self._writing.pop(lease.lease_id, None)
        if isinstance(result, PlaitError):  # it was not proposed, or this leader's time is over
            self._hold(lease)
            self.due_ms = self._now_ms + SOFT_MS
            return
        consumer, promised = lease.grant.consumer, lease.shared.window.promised
        consumer.reserved -= sum(promised.remove(first, last) for first, last in lease.grant.ranges)
        for first, last in lease.grant.ranges:
            lease.shared.window.offer(first, last)

    def _applied(self, waiter: Waiter, result: Any) -> None:
        self._others -= 1
        waiter(result)


def _in_portions(lease: SoftLease) -> Iterator[list[Range]]:
    """Its ranges, as many together as one entry may hold: acknowledgements may have left many pieces of each."""
    shared, left = lease.shared, ENTRY_RANGES_MAX
    portion: list[Range] = []
    for first, last in lease.grant.ranges:
        while (cost := shared.costs(first, last)) > left:
            if portion:
                yield portion
                portion, left = [], ENTRY_RANGES_MAX
            elif (until := shared.stretch(first, left)) <= last:
                yield [(first, until - 1)]
                first = until
            else:
                break
        portion.append((first, last))
        left -= cost
    yield portion
