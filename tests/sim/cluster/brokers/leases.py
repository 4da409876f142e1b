"""Checks, from the brokers' side, that a message is leased to one consumer at a time.

A lease ends when its consumer disconnects, its node dies, it expires in log time, or the message is requeued or
claimed.

Soft leases are not logged and are exclusive only within one term. For them, this checks that a leader neither
selects a settled record nor redelivers one before its soft lease is logged.
tests/unit/node/dispatch/test_soft_leases.py covers the rest.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple


class Held(NamedTuple):
    """One lease of one message."""

    consumer: str
    lease_id: int
    deliveries: int
    until_ms: int
    since_ms: int


@dataclass(slots=True)
class LeaseChecker:
    """Of all queues."""

    broken: Callable[[str], None]
    _held: dict[tuple[str, int], Held] = field(default_factory=dict)
    _ended: dict[str, None] = field(default_factory=dict)
    _dead: dict[tuple[int, int], None] = field(default_factory=dict)
    _returned: dict[tuple[str, int, int], None] = field(default_factory=dict)
    _claimed: dict[str, int] = field(default_factory=dict)
    """By partition: leases of then and before may have been taken over."""
    _acked: dict[tuple[str, int], None] = field(default_factory=dict)
    _late: dict[tuple[str, int], None] = field(default_factory=dict)
    """Chosen by a leader, and done before that: it is none any more, and must not hand it out softly."""
    _written: dict[tuple[str, int], None] = field(default_factory=dict)
    """Soft leases that the log knows."""
    _tries: dict[tuple[str, int], int] = field(default_factory=dict)
    """How often each message was to be leased."""
    _claims: dict[str, int] = field(default_factory=dict)
    """Number of claims by partition."""
    _taken: dict[tuple[str, int], dict[int, list[tuple[int, int, int]]]] = field(default_factory=dict)
    """By partition and producer, what its transactions have acknowledged there, by their epochs."""
    _kept: dict[tuple[str, int], tuple[int, int]] = field(default_factory=dict)
    """What a transaction, (producer id, epoch), certainly has."""
    _over: dict[tuple[str, int], int] = field(default_factory=dict)
    """By partition and producer, the epoch of its last transaction that has ended there."""

    _seen: dict[str, tuple[int, int]] = field(default_factory=dict)
    """By ended consumer, the (lease id, offset) after which its deliveries are undone."""
    _released: set[tuple[str, int]] = field(default_factory=set)
    _begins: dict[str, int] = field(default_factory=dict)
    """By partition, where the topic's subscription was set to."""

    def ended(self, consumer: str) -> None:
        """A consumer was told that it is over, or has said so."""
        self._ended[consumer] = None

    def saw(self, consumer: str, lease_id: int, offset: int) -> None:
        """The log says that a consumer's program saw nothing after this message."""
        self._seen[consumer] = min((lease_id, offset), self._seen.get(consumer, (lease_id, offset)))

    def released(self, partition: str, lease_id: int, first: int, last: int) -> None:
        """The log says that a lease was requeued uncounted."""
        self._released.add((partition, lease_id))
        self.returned(partition, lease_id, first, last)

    def died(self, node: int, incarnation: int) -> None:
        """A node's process is dead, and its consumers with it."""
        self._dead[node, incarnation] = None

    def returned(self, partition: str, lease_id: int, first: int, last: int) -> None:
        """The log says that these messages were given back."""
        for offset in range(first, last + 1):
            self._returned[partition, offset, lease_id] = None

    def gone(self, partition: str, offset: int) -> None:
        """Record that a message was purged, leased or not."""
        self._held.pop((partition, offset), None)

    def asked(self, partition: str, first: int, last: int) -> None:
        """The log says that these messages are to be leased."""
        for offset in range(first, last + 1):
            self._tries[partition, offset] = self._tries.get((partition, offset), 0) + 1

    def claimed(self, partition: str, since_ms: int) -> None:
        """Record a logged claim of the leases held since that time."""
        self._claims[partition] = self._claims.get(partition, 0) + 1
        self._claimed[partition] = max(self._claimed.get(partition, 0), since_ms)

    def acknowledged(self, partition: str, stamp_ms: int, lease_id: int, first: int, last: int) -> None:
        """The log says at `stamp_ms` that these messages are done with, if that lease held them."""
        for offset in range(first, last + 1):
            if self._holds(partition, offset, lease_id, stamp_ms):
                self._acked[partition, offset] = None

    def acknowledged_softly(self, partition: str, first: int, last: int) -> None:
        """The log says that these messages are done with, whatever it knows of their leases."""
        self._acked.update(dict.fromkeys((partition, offset) for offset in range(first, last + 1)))

    def chosen(self, partition: str, first: int, last: int) -> None:
        """A broker that takes itself for the leader is about to lease these."""
        for place in ((partition, offset) for offset in range(first, last + 1)):
            self._late.pop(place, None)
            if place in self._acked:
                self._late[place] = None

    def granted_softly(self, partition: str, offset: int, consumer: str) -> None:
        """A broker hands it out, and the log does not know."""
        if (partition, offset) in self._late:
            self.broken(f"{partition} offset {offset} is softly leased to {consumer}, and was done before")

    def follows(self, partition: str, offset: int, consumer: str, former: int) -> None:
        """A leader hands out what it has leased softly before, under that lease."""
        if (partition, former) not in self._written:
            self.broken(f"{partition} offset {offset} is leased to {consumer} while somebody holds it softly")

    def written_down(
        self,
        partition: str,
        consumer: str,
        lease_id: int,
        since_ms: int,
        until_ms: int,
        ranges: Iterable[Sequence[int]],
    ) -> None:
        """The log says that a consumer has had these softly since then, as far as they are not done."""
        self._written[partition, lease_id] = None
        for place in ((partition, offset) for first, last in ranges for offset in range(first, last + 1)):
            if place not in self._acked:
                deliveries = self._held[place].deliveries if place in self._held else 1
                self._held[place] = Held(consumer, lease_id, deliveries, until_ms, since_ms)

    def extended(self, partition: str, stamp_ms: int, lease_id: int, first: int, last: int, until_ms: int) -> None:
        """The log says at `stamp_ms` that these messages are held until then, if that lease held them."""
        for offset in range(first, last + 1):
            if self._holds(partition, offset, lease_id, stamp_ms):
                self._held[partition, offset] = self._held[partition, offset]._replace(until_ms=until_ms)

    def taken(
        self, partition: str, stamp_ms: int, whose: tuple[int, int], items: list[tuple[int, int, int]]
    ) -> None:
        """The log says at `stamp_ms` that a transaction, (producer id, epoch), acknowledges these, if their leases
        hold all of them: (lease id, first, last) each."""
        producer, epoch = whose
        self._taken.setdefault((partition, producer), {}).setdefault(epoch, []).extend(items)
        places = [(lease_id, offset) for lease_id, first, last in items for offset in range(first, last + 1)]
        if epoch > self._over.get((partition, producer), -1) and all(
            self._holds(partition, offset, lease_id, stamp_ms) for lease_id, offset in places
        ):
            for _, offset in places:
                self._kept[partition, offset] = whose

    def decided(self, partition: str, whose: tuple[int, int], committed: bool) -> None:
        """The log says that a transaction, and those before it, are over. One that was committed has all that it
        has acknowledged: nobody asks for the commit otherwise."""
        producer, last = whose
        self._over[partition, producer] = max(last, self._over.get((partition, producer), -1))
        taken = self._taken.get((partition, producer), {})
        for epoch in [epoch for epoch in taken if epoch <= last]:
            for lease_id, first, last_offset in taken.pop(epoch):
                for offset in range(first, last_offset + 1):
                    self._kept.pop((partition, offset), None)
                    if committed and epoch == last:
                        self._acked[partition, offset] = None
                    else:
                        self._returned[partition, offset, lease_id] = None

    def granted(
        self,
        partition: str,
        consumer: str,
        lease_id: int,
        stamp_ms: int,
        until_ms: int,
        runs: Iterable[tuple[int, int, int]],
    ) -> None:
        """A broker hands out (first, last, deliveries) under a lease that was given at `stamp_ms` of the log."""
        for first, last, deliveries in runs:
            for offset in range(first, last + 1):
                self._grant(partition, offset, Held(consumer, lease_id, deliveries, until_ms, stamp_ms), stamp_ms)

    def _grant(self, partition: str, offset: int, held: Held, stamp_ms: int) -> None:
        where = f"{partition} offset {offset}"
        if (partition, offset) in self._acked:
            self.broken(f"{where} is leased to {held.consumer}, and was acknowledged before")
        if offset < self._begins.get(partition, 0):
            self.broken(f"{where} is leased to {held.consumer}, and lies before the place that was sought")
        most = self._tries.get((partition, offset), 0) + self._claims.get(partition, 0)
        if held.deliveries > most:
            self.broken(f"{where} is leased with delivery {held.deliveries}, and was to be leased {most} times")
        former = self._held.get((partition, offset))
        self._held[partition, offset] = held
        if former is None or former == held:
            return
        if (partition, offset) in self._kept:
            self.broken(f"{where} is leased to {held.consumer}; {self._kept[partition, offset]} has it")
        place = former.lease_id, offset
        undone = place > self._seen.get(former.consumer, place) or (partition, former.lease_id) in self._released
        if former.deliveries - undone >= held.deliveries:
            self.broken(f"{where} is leased with delivery {held.deliveries} behind {former.deliveries}")
        if stamp_ms < former.until_ms and not self._may_be_over(partition, offset, former):
            self.broken(f"{where} is leased to {held.consumer} while {former.consumer} holds it")

    def certainly_holds(self, partition: str, offset: int, stamp_ms: int) -> bool:
        """Whether the message is leased and unsettled at `stamp_ms`."""
        return bool(self.certain_holder(partition, offset, stamp_ms))

    def certain_holder(self, partition: str, offset: int, stamp_ms: int) -> str:
        """Who does; "": perhaps nobody."""
        held = self._held.get((partition, offset))
        if held is None or (partition, offset) in self._acked:
            return ""
        return held.consumer if self._holds(partition, offset, held.lease_id, stamp_ms) else ""

    def was_asked(self, partition: str, offset: int) -> bool:
        """The log has said that the message is to be leased."""
        return (partition, offset) in self._tries

    def begins(self, partition: str) -> int:
        """Where the topic's subscription was set to."""
        return self._begins.get(partition, 0)

    def sought(self, partition: str, offset: int) -> None:
        """Record a logged seek. It ends all leases, settles earlier records and resets delivery counts."""
        self._begins[partition] = offset
        tables: tuple[dict[tuple[str, int], Any], ...] = (self._held, self._acked, self._late, self._tries)
        for table in tables:
            for place in [place for place in table if place[0] == partition]:
                del table[place]

    def _holds(self, partition: str, offset: int, lease_id: int, stamp_ms: int) -> bool:
        """Whether the lease is certainly valid. A late request may or may not apply."""
        held = self._held.get((partition, offset))
        return (
            held is not None
            and held.lease_id == lease_id
            and stamp_ms < held.until_ms
            and not self._may_be_over(partition, offset, held)
        )

    def _may_be_over(self, partition: str, offset: int, held: Held) -> bool:
        node, incarnation, _ = held.consumer.split(".")
        return (
            held.consumer in self._ended
            or (int(node), int(incarnation)) in self._dead
            or (partition, offset, held.lease_id) in self._returned
            or held.since_ms <= self._claimed.get(partition, -1)
        )
