"""Divides one consumer's prefetch among its partitions, and moves it to those that have records.

Each partition has a *share*, a limit that its leader refills after each ack without asking this node. A share's
*charge* is the most that the consumer can hold there: its limit, or more if the leader has reported that more is
in use (node/dispatch/credit_shares.py).

Rule: a limit is raised only as far as the sum of the charges stays within the prefetch. A lower limit lowers the
charge only when the leader has confirmed it, or when the consumer is attached to no leader. The next leader then
requeues the undelivered records that the limit does not cover.

- While no partition wants credit, the shares are even, so that a new record is delivered at once.
- Otherwise the partitions that want credit divide all that the others do not use.
- A partition that has been passed over for too long is served first, whatever it holds already.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Any, Protocol

from msgspec import Struct

from node.dispatch.credit_shares import ShareChange, ShareReport
from replication.runtime.actor import Actor, ActorScheduler

OVERDUE_PREFETCHES = 2
"""A partition that wants credit is overdue once the others have delivered this many times the prefetch."""


class ShareHolder(Protocol):
    """The part of `ConsumerProxy` that a pool uses."""

    prefetch: int
    """The share's limit."""
    held: int

    def change_share(self, change: ShareChange) -> None: ...

    def send_share(self) -> None: ...


class Link(Enum):
    """How a share's consumer is connected to the partition's leader."""

    DETACHED = auto()
    ATTACHING = auto()
    """A leader may be using the share, but has not reported yet."""
    ATTACHED = auto()


class PooledShare(Struct, eq=False):
    """What the consumer's node knows about one partition's share."""

    holder: ShareHolder
    limit: int
    charge: int
    serial: int = 0
    link: Link = Link.DETACHED
    is_confirmed: bool = True
    """Whether the last change has taken effect. There is no further change before that."""
    awaits_answer: bool = False
    delivered_at: int = 0
    """The pool's count of delivered records after this partition's last delivery."""


class CreditPool(Actor):
    """The prefetch of one consumer. It is an actor so that it handles all reports of a turn together."""

    def __init__(self, scheduler: ActorScheduler, prefetch: int, first_partition: int) -> None:
        """Credit that does not go round starts at `first_partition`, which should differ between consumers."""
        super().__init__(scheduler, "credit pool")
        self._prefetch = prefetch
        self._first_partition = first_partition
        self._is_started = False
        self._shares: list[PooledShare] = []
        self._delivered = 0
        self._waiting: dict[PooledShare, int] = {}
        """The shares that want credit, each with the value of `_delivered` since which it waits, oldest first."""

    def add(self, holder: ShareHolder) -> PooledShare:
        """Add the next partition, with the limit that it has now."""
        share = PooledShare(holder, limit=holder.prefetch, charge=max(holder.prefetch, holder.held))
        self._shares.append(share)
        self.wake()
        return share

    def spread(self) -> None:
        """Give out the first shares. No partition may have attached yet."""
        for share, limit in self._divide_evenly(self._prefetch, self._shares).items():
            share.charge = limit
            self._change(share, limit)

    def start(self) -> None:
        """Begin to move credit."""
        self._is_started = True
        self.wake()

    def set_prefetch(self, prefetch: int) -> None:
        self._prefetch = prefetch
        self.wake()

    def wake(self) -> None:
        """Have the shares adjusted soon."""
        if self._is_started and not self._scheduled:
            self.post(None, always=True)

    def on_attaching(self, share: PooledShare) -> None:
        """Note that the share's limit is about to be sent to a leader, under a new serial."""
        share.serial += 1
        share.link = Link.ATTACHING
        share.is_confirmed = False

    def on_detached(self, share: PooledShare) -> None:
        share.link = Link.DETACHED
        share.is_confirmed = True
        share.awaits_answer = False
        self._waiting.pop(share, None)
        self.wake()

    def on_report(self, share: PooledShare, report: ShareReport) -> None:
        if report.serial != share.serial or share.link is Link.DETACHED:
            return
        share.link = Link.ATTACHED
        share.is_confirmed = True
        share.charge = max(share.limit, report.used)
        share.awaits_answer = report.awaits_answer
        if report.wants_credit:
            self._waiting.setdefault(share, self._delivered)
        else:
            self._waiting.pop(share, None)
        self.wake()

    def on_delivered(self, share: PooledShare, records: int) -> None:
        self._delivered += records
        share.delivered_at = self._delivered
        if self._waiting:
            self._end_wait(share)
            if self._is_overdue(next(iter(self._waiting))):
                self.wake()

    def handle(self, messages: list[Any]) -> None:
        """Move every share toward its target, as far as there is free credit."""
        free = self._prefetch
        may_get_more = False  # whether a partition that wants no credit may yet give some back
        for share in self._shares:
            if share.link is Link.DETACHED:
                share.charge = max(share.limit, min(share.charge, share.holder.held))
            free -= share.charge
            may_be_unused = share.limit or (share.charge and not share.is_confirmed)
            if may_be_unused and share not in self._waiting:
                may_get_more = True
        targets = self._contended_targets() if self._waiting else self._resting_targets()
        changed = []
        for share, target in targets.items():
            if not share.is_confirmed:
                continue
            limit = max(0, min(target, share.charge + free))
            is_granted = limit > share.charge
            if is_granted:
                free -= limit - share.charge
                share.charge = limit
                self._end_wait(share)
            is_refused = share.awaits_answer and not is_granted and not may_get_more
            if limit != share.limit or is_refused:
                self._change(share, limit, is_pool_empty=is_refused)
                changed.append(share)
        for share in changed:
            share.holder.send_share()

    def _change(self, share: PooledShare, limit: int, *, is_pool_empty: bool = False) -> None:
        share.limit = limit
        share.serial += 1
        if share.link is Link.DETACHED:  # no report will follow
            self.wake()
        else:
            share.is_confirmed = False
        share.holder.change_share(ShareChange(share.serial, limit, is_pool_empty))

    def _resting_targets(self) -> dict[PooledShare, int]:
        """A partition without a leader keeps its share until another needs it, because most are back at once."""
        attached = [share for share in self._shares if share.link is Link.ATTACHED]
        kept = {share: share.limit for share in self._shares if share.link is not Link.ATTACHED}
        left = max(0, self._prefetch - sum(kept.values()))
        return self._divide_evenly(left, attached) | kept

    def _divide_evenly(self, credit: int, shares: list[PooledShare]) -> dict[PooledShare, int]:
        if not shares:
            return {}
        first = self._first_partition % len(shares)
        shares = shares[first:] + shares[:first]
        if credit < len(shares):  # the partitions that delivered last are the likeliest to deliver next
            shares.sort(key=lambda share: -share.delivered_at)
        return _divide(credit, shares)

    def _contended_targets(self) -> dict[PooledShare, int]:
        """Return the targets, in the order in which the shares get free credit."""
        idle = [share for share in self._shares if share not in self._waiting]
        left = self._prefetch - sum(share.charge for share in idle)
        targets = {}
        others = []
        turn_records = max(1, self._prefetch // len(self._waiting))
        for share in self._waiting:
            if self._is_overdue(share):
                targets[share] = share.charge + turn_records
                left -= targets[share]
            else:
                others.append(share)
        left = max(0, left)
        if others:
            # Credit that does not go round stays where it is, because moving it costs a round trip.
            even = left // len(others)
            others.sort(key=lambda share: share.limit <= even)
            targets |= _divide(left, others)
        return targets | dict.fromkeys(idle, 0)

    def _is_overdue(self, share: PooledShare) -> bool:
        return self._delivered - self._waiting[share] >= OVERDUE_PREFETCHES * self._prefetch

    def _end_wait(self, share: PooledShare) -> None:
        """Move a share that has just been served to the end of those that wait."""
        if self._waiting.pop(share, None) is not None:
            self._waiting[share] = self._delivered


def _divide(credit: int, shares: list[PooledShare]) -> dict[PooledShare, int]:
    """Divide `credit` evenly. The first shares get the remainder."""
    even, remainder = divmod(credit, len(shares))
    return {share: even + 1 if index < remainder else even for index, share in enumerate(shares)}
