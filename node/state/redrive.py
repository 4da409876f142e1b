"""Replicated state of a redrive, which moves messages out of a dead-letter queue.

A partition runs one redrive at a time. REDRIVE starts it. The leader scans the records, and each REDRIVE_STEP puts
some into their targets' outboxes. REDRIVEN confirms a move. Records stay if they have no target, if the target is
deleted (REDRIVE_BACK), or if they are unsent at REDRIVE_STOP. With a limit across partitions, the unused part then
goes to the next partition (REDRIVE_PASSED).

Each redrive has its own producer id, and one outbox per target partition. As with dead letters, a new leader
resends the same batches and the targets deduplicate them.

A target's name includes its Raft group ("orders/3/17"), so a recreated queue is a different target. Records that
may have reached the deleted queue are never sent to the new one, and can stay without being duplicated.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from node.state.dead_letter_outbox import GROUP_BITS, OUTBOX_PRODUCERS, Outbox
from node.structures.ranges import Range, count

ANY_NUMBER = 1 << 60
"""The limit of an unlimited redrive."""
STAY_RECORDS = 100
"""Maximum records that one command takes back out of the outboxes."""
DELETED = "where it was to go is deleted"
"""The reason reported for records whose target was deleted. Snapshots store this text, so it must not change."""
_REDRIVEN = 0
"""The reason code in redrive outboxes. It is not a key of `record_state.REASONS`."""


class Order(NamedTuple):
    """The parameters of a redrive. The field order is stored on disk."""

    token: str = ""
    """An idempotency token chosen by the caller, so that a retry does not start a second redrive."""
    target: str = ""
    """The destination. If empty, each message returns to its source."""
    origin: str = ""
    """If set, only messages last dead-lettered from this source are moved."""
    namespace: str = ""
    """The prefix that a target name taken from a message's headers must have."""
    limit: int = ANY_NUMBER
    """The maximum number of messages to move."""
    together: bool = False
    """Whether the limit covers all partitions. They then run in turn, each passing on the unused part."""


@dataclass(slots=True)
class Redrive:
    """A partition's current or most recent redrive."""

    number: int = 0
    """The redrive's sequence number in this partition, or 0 if none has run."""
    order: Order = Order()  # noqa: RUF009 - a tuple
    at: int = 0
    """The next offset to scan."""
    before: int = 0
    """The exclusive end of the scan."""
    left: int = 0
    """The unused part of the limit."""
    waiting: int = 0
    """The number of records in the outboxes."""
    moved: int = 0
    """The number of records that their targets have stored."""
    stopped: bool = False
    passed_on: bool = False
    """Whether the next partition has received the unused part of a shared limit."""
    stayed: dict[str, int] = field(default_factory=dict)
    """Counts of records that were not moved, by reason."""
    outboxes: dict[str, Outbox] = field(default_factory=dict)
    """Outboxes by target partition ("orders/3/17"), kept until the redrive finishes."""

    @property
    def is_looking(self) -> bool:
        """Whether the scan may still pick more records."""
        return self.at < self.before and self.left > 0 and not self.stopped

    @property
    def is_over(self) -> bool:
        """Whether scanning, moving and passing on the limit are all complete."""
        return not self.is_looking and not self.waiting and not self.is_to_pass_on

    @property
    def is_to_pass_on(self) -> bool:
        """Whether this partition is done and must pass the unused limit to the next one."""
        is_done = not self.is_looking and not self.waiting
        return is_done and self.order.together and not self.passed_on and not self.stopped

    def producer_id(self, group: int) -> int:
        """Return the producer id of this redrive's batches."""
        return OUTBOX_PRODUCERS + (self.number << GROUP_BITS) + group

    def next(self, order: Order, start: int, before: int, backlog: int) -> Redrive:
        """Create the partition's next redrive."""
        limit = order.limit if order.together else min(order.limit, backlog)
        return Redrive(self.number + 1, order._replace(limit=limit), start, before, limit)

    def took(self, target: str, ranges: Iterable[Range], stamp_ms: int) -> None:
        """Add records to a target's outbox and charge them to the limit."""
        taken = [(first, last, _REDRIVEN) for first, last in ranges]
        if taken:
            records = sum(last - first + 1 for first, last, _ in taken)
            self.left -= records
            self.waiting += records
            self.outboxes.setdefault(target, Outbox()).add(taken, stamp_ms)

    def arrived(self, target: str, first: int, last: int) -> bool:
        """Confirm a move. Returns False and changes nothing unless the target's outbox starts with the records."""
        outbox = self.outboxes.get(target)
        if outbox is None or not outbox.done(first, last):
            return False
        self.moved += last - first + 1
        self.waiting -= last - first + 1
        return True

    def stay(self, target: str) -> list[Range]:
        """Remove and return up to CANCEL_RECORDS_MAX records bound for a deleted target."""
        outbox = self.outboxes.get(target)
        back = outbox.take_back(STAY_RECORDS, head=True) if outbox is not None else []
        if back:
            self.waiting -= count(back)
            self.stayed[DELETED] = self.stayed.get(DELETED, 0) + count(back)
        return back

    def stop(self) -> list[Range]:
        """Stop scanning, and remove and return up to CANCEL_RECORDS_MAX unsent records."""
        self.stopped |= not self.is_over
        back: list[Range] = []
        for _, outbox in sorted(self.outboxes.items()):
            back += outbox.take_back(STAY_RECORDS - count(back), head=False)
        self.waiting -= count(back)
        return back

    def rest(self) -> None:
        """Drop the outboxes once the redrive has finished."""
        if self.is_over:
            self.outboxes.clear()

    def status(self) -> dict[str, Any]:
        """Describe the progress for clients."""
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
        """Encode the state canonically. The list is empty if no redrive has run."""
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
        if not snapshot:
            return cls()
        number, order, at, before, left, moved, stopped, stayed, outboxes, *passed_on = snapshot
        waiting = {target: Outbox.restored(each) for target, each in outboxes}
        records = sum(outbox.records for outbox in waiting.values())
        fields = (number, Order(*order), at, before, left, records, moved, stopped, bool(passed_on))
        return cls(*fields, dict(stayed), waiting)
