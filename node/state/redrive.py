"""Messages of a dead-letter queue on their way back: replicated state, one redrive of a partition at a time.

    REDRIVE ──> what is asked, up to where ──> the next offset to look at ──REDRIVE_STEP──> outbox of each target
                                                  │  the leader reads whence they came      ├──REDRIVEN──> moved
                                                  └─ what has nowhere to go stays <─────────┘
                                                                    REDRIVE_BACK: the target is deleted
                                                                    REDRIVE_STOP: what was never sent
    all looked at ──a limit for all partitions together?──> REDRIVE in the next one ──REDRIVE_PASSED──> over

Each redrive has a producer id of its own, and for each partition of a target an outbox of its own, from whose
count the sequence numbers follow. So, as with dead letters (node/state/dead_letter_outbox.py), whoever leads after a crash sends the
same batches again, and the targets know them.

A partition of a target is named with its group ("orders/3/17"). So a queue that is made anew under an old name is
another target: what may have reached the deleted one is sent to no other, and can stay without being there twice.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from node.state.dead_letter_outbox import GROUP_BITS, OUTBOX_PRODUCERS, Outbox
from node.structures.ranges import Range, count

ANY_NUMBER = 1 << 60
"""Limit of a redrive that has none."""
STAY_RECORDS = 100
"""Records that were taken, and stay after all, in one step."""
DELETED = "where it was to go is deleted"
"""Why records stay though they were taken."""
_REDRIVEN = 0
"""Why records wait in these outboxes: none of node.delivery.record_state.REASONS."""


class Order(NamedTuple):
    """What somebody wants to have taken back."""

    token: str = ""
    """Drawn by who asks: the same order, sent again, begins nothing new."""
    target: str = ""
    """Where to; "": each to where it came from."""
    origin: str = ""
    """Only those that died there last; "": all."""
    namespace: str = ""
    """What the name of every target begins with that a message names itself."""
    limit: int = ANY_NUMBER
    """At most so many."""
    together: bool = False
    """In all partitions together, one after the other: what one has not used of the limit is for the next."""


@dataclass(slots=True)
class Redrive:
    """The last one of a partition: under way, or over."""

    number: int = 0
    """Counts the partition's redrives; 0: there was none."""
    order: Order = Order()  # noqa: RUF009 - a tuple
    at: int = 0
    """The next offset to look at."""
    before: int = 0
    """The first offset that it is not about."""
    left: int = 0
    """How many more it may take."""
    waiting: int = 0
    """Records that were taken and have not arrived: those in the outboxes."""
    moved: int = 0
    """How many have arrived."""
    stopped: bool = False
    passed_on: bool = False
    """The next partition has what is left of a limit for all together."""
    stayed: dict[str, int] = field(default_factory=dict)
    """Why, and how many."""
    outboxes: dict[str, Outbox] = field(default_factory=dict)
    """By partition of a target ("orders/3/17"), as long as it is under way."""

    @property
    def is_looking(self) -> bool:
        """There may be more to take."""
        return self.at < self.before and self.left > 0 and not self.stopped

    @property
    def is_over(self) -> bool:
        """Nothing more comes of it."""
        return not self.is_looking and not self.waiting and not self.is_to_pass_on

    @property
    def is_to_pass_on(self) -> bool:
        """It has done its part, and the next partition is to have what is left of the limit."""
        is_done = not self.is_looking and not self.waiting
        return is_done and self.order.together and not self.passed_on and not self.stopped

    def producer_id(self, group: int) -> int:
        """Whom its batches are from."""
        return OUTBOX_PRODUCERS + (self.number << GROUP_BITS) + group

    def next(self, order: Order, start: int, before: int, backlog: int) -> Redrive:
        """The one behind it."""
        limit = order.limit if order.together else min(order.limit, backlog)
        return Redrive(self.number + 1, order._replace(limit=limit), start, before, limit)

    def took(self, target: str, ranges: Iterable[Range], stamp_ms: int) -> None:
        """These are on their way."""
        taken = [(first, last, _REDRIVEN) for first, last in ranges]
        if taken:
            records = sum(last - first + 1 for first, last, _ in taken)
            self.left -= records
            self.waiting += records
            self.outboxes.setdefault(target, Outbox()).add(taken, stamp_ms)

    def arrived(self, target: str, first: int, last: int) -> bool:
        """These are there; False, and nothing changed, if the target's outbox does not begin with them."""
        outbox = self.outboxes.get(target)
        if outbox is None or not outbox.done(first, last):
            return False
        self.moved += last - first + 1
        self.waiting -= last - first + 1
        return True

    def stay(self, target: str) -> list[Range]:
        """That target is deleted: which records are not on their way any more, STAY_RECORDS at a time."""
        outbox = self.outboxes.get(target)
        back = outbox.take_back(STAY_RECORDS, head=True) if outbox is not None else []
        if back:
            self.waiting -= count(back)
            self.stayed[DELETED] = self.stayed.get(DELETED, 0) + count(back)
        return back

    def stop(self) -> list[Range]:
        """Take no more; which records are not on their way any more: those that were never sent, STAY_RECORDS at a
        time."""
        self.stopped |= not self.is_over
        back: list[Range] = []
        for _, outbox in sorted(self.outboxes.items()):
            back += outbox.take_back(STAY_RECORDS - count(back), head=False)
        self.waiting -= count(back)
        return back

    def rest(self) -> None:
        """Forget what is known of the targets, when it is over."""
        if self.is_over:
            self.outboxes.clear()

    def status(self) -> dict[str, Any]:
        """For people."""
        waiting: Counter[str] = Counter()
        for target, outbox in sorted(self.outboxes.items()):
            waiting[target.partition("/")[0]] += outbox.records
        return {
            "token": self.order.token,
            "state": "running" if not self.is_over else "stopped" if self.stopped else "done",
            "to": self.order.target,
            "from": self.order.origin,
            "moved": self.moved,
            "waiting": {target: records for target, records in waiting.items() if records},
            "stayed": dict(sorted(self.stayed.items())),
            "left": max(0, min(self.left, self.before - self.at)) if self.is_looking else 0,
        }

    def snapshot(self) -> list[Any]:
        """Canonical plain lists; [] if there was none."""
        if not self.number:
            return []
        return [
            *(self.number, list(self.order), self.at, self.before, self.left, self.moved, self.stopped),
            [[why, count] for why, count in sorted(self.stayed.items())],
            [[target, outbox.snapshot()] for target, outbox in sorted(self.outboxes.items())],
            *([True] if self.passed_on else ()),
        ]

    @classmethod
    def restored(cls, snapshot: list[Any]) -> Redrive:
        """What `snapshot` described."""
        if not snapshot:
            return cls()
        number, order, at, before, left, moved, stopped, stayed, outboxes, *passed_on = snapshot
        waiting = {target: Outbox.restored(each) for target, each in outboxes}
        records = sum(outbox.records for outbox in waiting.values())
        fields = (number, Order(*order), at, before, left, records, moved, stopped, bool(passed_on))
        return cls(*fields, dict(stayed), waiting)
