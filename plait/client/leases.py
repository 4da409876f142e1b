"""What a consumer holds on lease and what it has settled: ranges in, frames out. Pure but for the answers' waits.

    deliveries ──> Lease ... Lease     settle(offset) ──> Settling: [lease, first, last] ...  ──collect──> SETTLE

Settlements of one turn of the loop share a frame, neighbouring offsets share a range, and nothing is made per
message but an addition.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from plait.client.future import Answer
from plait.wire.errors import LeaseLost, PlaitError

SETTLE_FRAME_RANGES_MAX = 2_000
"""Ranges in one SETTLE; a consumer that settled more since the last turn sends several."""

Range = tuple[int, int]
"""(first, last) offset, both included."""


class Lease:
    """One run of consecutive records on lease."""

    __slots__ = (
        "ahead",
        "book",
        "deliveries",
        "first",
        "last",
        "lease_id",
        "life",
        "open_records",
        "partition",
        "renewed_s",
        "valid_until_s",
    )

    def __init__(
        self, book: LeaseBook, partition: int, lease_id: int, first: int, count: int, deliveries: int, now_s: float
    ) -> None:
        self.book = book
        self.partition = partition
        self.lease_id = lease_id
        self.first = first
        self.last = first + count - 1
        self.deliveries = deliveries
        self.open_records = count
        """Records not settled: those from `first` on, but for `ahead`."""
        self.ahead: list[int] | None = None
        """Those that were settled before the first one was."""
        self.renewed_s = now_s
        self.life = book.life
        self.valid_until_s = 0.0
        """Until then the lease cannot have timed out; later, it is verified before use."""


class Settling:
    """Settlements of one kind that travel together, and the broker's answer to them."""

    __slots__ = (
        "_frames_open",
        "_items",
        "action",
        "answer",
        "lost",
        "partition",
        "renews",
        "span_ms",
        "unwatched",
    )

    def __init__(self, partition: int, action: str, span_ms: int = 0) -> None:
        self.partition = partition
        self.action = action
        self.span_ms = span_ms
        self.unwatched = False
        """Somebody settled without waiting: what goes wrong is reported by the consumer's `flush`."""
        self.lost: list[Range] = []
        self.renews: list[tuple[Lease, float]] = []
        """Leases that this extends, each with the time until which it is valid if none of it was lost."""
        self.answer: Answer[None] = Answer()
        self._items: list[list[int]] = []
        self._frames_open = 0

    def add(self, lease_id: int, first: int, last: int) -> None:
        """Take in a range."""
        items = self._items
        if items:
            item = items[-1]
            if item[2] + 1 == first and item[0] == lease_id:
                item[2] = last
                return
        items.append([lease_id, first, last])

    def frames(self, most: int = SETTLE_FRAME_RANGES_MAX) -> list[list[list[int]]]:
        """All ranges, sorted and joined where they touch, in portions of at most so many for a frame each."""
        self._items.sort()
        joined: list[list[int]] = []
        for item in self._items:
            if joined and joined[-1][0] == item[0] and joined[-1][2] + 1 >= item[1]:
                joined[-1][2] = max(joined[-1][2], item[2])
            else:
                joined.append(item)
        self._items = []
        portions = [joined[at : at + most] for at in range(0, len(joined), most)]
        self._frames_open = len(portions)
        return portions

    def answered(self, lost: list[Range]) -> None:
        """One frame's answer: all of it is settled but the ranges whose lease was lost."""
        self.lost += lost
        self._frames_open -= 1
        if not self._frames_open:
            for lease, until_s in self.renews:
                intact = not any(first <= lease.last and lease.first <= last for first, last in self.lost)
                lease.valid_until_s = until_s if intact else 0.0
            self.answer.resolve(None)

    async def confirmed(self, offset: int) -> None:
        """Wait for the answer. Raises LeaseLost when it says so of this offset, or the error that came instead."""
        await self.confirmed_all([(offset, offset)])

    async def confirmed_all(self, ranges: Sequence[Range]) -> None:
        """The same of any of several."""
        await self.answer.wait()
        for first, last in self.lost:
            for low, high in ranges:
                if first <= high and low <= last:
                    raise lease_lost(self.partition, max(first, low), self.action)


class LeaseBook:
    """All leases of one consumer. `dirty` is called when there is something to collect.

    `life` counts the connections: leases of an earlier one are lost, as the broker returned them.
    """

    def __init__(self, dirty: Callable[[], None]) -> None:
        self.life = 0
        self.open_records = 0
        """Records on lease and not settled."""
        self.source = ""
        """The queue or topic that the records are from."""
        self.subscription = ""
        """Of a topic: its shared subscription."""
        self.namespace = ""
        """The one that its consumer lives in."""
        self.lost_records = 0
        """Settled without waiting, and too late."""
        self._dirty = dirty
        self._leases: dict[Lease, None] = {}
        self._settlings: dict[tuple[int, str, int], Settling] = {}

    def grant(self, partition: int, lease_id: int, first: int, count: int, deliveries: int, now_s: float) -> Lease:
        """Note a run that the broker has leased to this consumer."""
        lease = Lease(self, partition, lease_id, first, count, deliveries, now_s)
        self._leases[lease] = None
        self.open_records += count
        return lease

    def settle(self, lease: Lease, offset: int, action: str, span_ms: int = 0) -> Settling:
        """Note that a record is acknowledged ("ack"), given back ("return", after that time) or up ("reject")."""
        if lease.life != self.life:
            return too_late(lease, offset, action)
        if offset == lease.first:
            lease.first = offset + 1
        elif offset < lease.first:
            return _covered(lease, action)
        elif lease.ahead is None:
            lease.ahead = [offset]
        else:
            lease.ahead.append(offset)
        lease.open_records -= 1
        self.open_records -= 1
        if not lease.open_records:
            del self._leases[lease]
        settling = self._settlings.get((lease.partition, action, span_ms))
        if settling is None:
            settling = self._open(lease.partition, action, span_ms)
        settling.add(lease.lease_id, offset, offset)
        return settling

    def settle_up_to(
        self, lease: Lease, offset: int, action: str, span_ms: int = 0
    ) -> tuple[Settling, list[Range]]:
        """As `settle`, of all that was delivered up to that record in its partition and is not settled; which that
        is."""
        if lease.life != self.life:
            return too_late(lease, offset, action), [(offset, offset)]
        if offset < lease.first:
            return _covered(lease, action), []
        settling, settled = self._open(lease.partition, action, span_ms), []
        for each in list(self._leases):  # in the order of delivery
            if each.partition == lease.partition:
                for first, last in self._take_up_to(each, offset if each is lease else each.last):
                    settling.add(each.lease_id, first, last)
                    settled.append((first, last))
            if each is lease:
                break
        return settling, settled

    def _take_up_to(self, lease: Lease, offset: int) -> list[Range]:
        """What is open of a lease up to that record, which is settled by this."""
        behind, taken = lease.first, []
        ahead = sorted(lease.ahead or ())
        for settled in [*(each for each in ahead if behind <= each <= offset), offset + 1]:
            if behind < settled:
                taken.append((behind, settled - 1))
            behind = settled + 1
        lease.first = max(lease.first, offset + 1)
        lease.ahead = [each for each in ahead if each > offset]
        count = sum(last - first + 1 for first, last in taken)
        lease.open_records -= count
        self.open_records -= count
        if not lease.open_records:
            del self._leases[lease]
        return taken

    def settle_soon(self, lease: Lease, offset: int, action: str, span_ms: int = 0) -> None:
        """As `settle`, for somebody who does not wait: `lost_records` and `flush` tell what went wrong."""
        self._unwatched(self.settle(lease, offset, action, span_ms))

    def settle_up_to_soon(self, lease: Lease, offset: int, action: str, span_ms: int = 0) -> None:
        """As `settle_up_to`, likewise."""
        self._unwatched(self.settle_up_to(lease, offset, action, span_ms)[0])

    def _unwatched(self, settling: Settling) -> None:
        settling.unwatched = True
        if settling.answer.error is not None:
            self.lost_records += 1

    def release(self, lease: Lease, count: int) -> None:
        """Forget records that nobody was given."""
        if lease.life == self.life:
            lease.open_records -= count
            self.open_records -= count
            if not lease.open_records:
                del self._leases[lease]

    def taken(self, lease: Lease, offset: int) -> None:
        """A record is settled, and not by way of here."""
        if lease.life == self.life:
            if lease.ahead is None:
                lease.ahead = []
            lease.ahead.append(offset)
        self.release(lease, 1)
        self._dirty()  # whoever waits for the last one looks again

    async def extend(self, lease: Lease, offset: int, span_ms: int) -> None:
        """Keep one record longer. Raises LeaseLost."""
        if lease.life != self.life:
            raise lease_lost(lease.partition, offset, "extend")
        settling = self._open(lease.partition, "extend", span_ms)
        settling.add(lease.lease_id, offset, offset)
        await settling.confirmed(offset)

    def renew(self, now_s: float, older_s: float, span_ms: int) -> None:
        """Extend every lease that was given or extended more than `older_s` seconds ago."""
        for lease in self._leases:
            if now_s - lease.renewed_s >= older_s:
                lease.renewed_s = now_s
                settling = self._open(lease.partition, "extend", span_ms)
                settling.add(lease.lease_id, lease.first, lease.last)
                settling.renews.append((lease, now_s + span_ms / 1000))

    def distrust(self) -> None:
        """Some lease has timed out, and the broker does not say which."""
        for lease in self._leases:
            lease.valid_until_s = 0.0

    def collect(self) -> list[Settling]:
        """What is to be sent now."""
        settlings = list(self._settlings.values())
        self._settlings.clear()
        return settlings

    def forget(self) -> list[Settling]:
        """The connection is gone, and all leases with it; what was not sent yet is returned to be failed."""
        self.life += 1
        self._leases.clear()
        self.open_records = 0
        return self.collect()

    def _open(self, partition: int, action: str, span_ms: int) -> Settling:
        key = (partition, action, span_ms)
        settling = self._settlings.get(key)
        if settling is None:
            settling = self._settlings[key] = Settling(partition, action, span_ms)
            self._dirty()
        return settling


def lease_lost(partition: int, offset: int, action: str) -> LeaseLost:
    """The error of a settlement that came too late."""
    return LeaseLost(
        f"The lease of offset {offset} in partition {partition} had ended before this {action}: the message is or "
        "was handed out again. Make its processing idempotent, or lease for longer (lease_s, auto_extend).",
        partition=partition,
        offset=offset,
    )


def _covered(lease: Lease, action: str) -> Settling:
    """It was settled with a later one: there is nothing to say."""
    settling = Settling(lease.partition, action)
    settling.answer.resolve(None)
    return settling


def too_late(lease: Lease, offset: int, action: str) -> Settling:
    """Of a record that is not this consumer's any more."""
    settling = Settling(lease.partition, action)
    error: PlaitError = lease_lost(lease.partition, offset, action)
    settling.answer.reject(error)
    return settling
