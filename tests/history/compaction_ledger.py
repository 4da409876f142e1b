"""Checker for a compacted topic, built from the records and compaction commands in its log.

Compaction may remove a superseded record. It may remove a tombstone after its retention time, once the older
records of its key are gone. Readers must see records in log order, and a full read must cover every key.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.history.ledger import ACKNOWLEDGED, Book, Place

PRICES = "prices"
"""The topic's name."""
STALE_MS = 3_000
"""How long a replica that led may not know what the others have done since, while things go wrong."""
Shown = tuple[int, bytes | None, bytes | None]
"""(offset, key, value)."""


class Price(NamedTuple):
    """One record, as the log has it."""

    key: bytes
    value: bytes | None
    stamp_ms: int


class Began(NamedTuple):
    """What was known when a read started."""

    floors: dict[int, int]
    """By partition, the highest offset that was reported to a client and is visible to all."""
    log_ms: dict[int, int]
    """By partition, the log's time."""


@dataclass(slots=True)
class Prices(Book):
    """Ledger of the compacted topic."""

    tombstone_ms: int = 0
    """How long tombstones stay."""
    reached: Callable[[str], None] = lambda state: None
    _log: dict[Place, Price] = field(default_factory=dict)
    """All that ever was published for everybody."""
    _left: dict[bytes, dict[Place, None]] = field(default_factory=dict)
    """By key, the places that compaction has not taken."""
    _newest: dict[bytes, Place] = field(default_factory=dict)
    _held: dict[tuple[int, int], dict[Place, Price]] = field(default_factory=dict)
    """By partition and producer, what an open transaction has published."""
    _ended: dict[tuple[int, int], int] = field(default_factory=dict)
    """By partition and producer, the epoch of its last transaction that is over."""
    _log_ms: dict[int, int] = field(default_factory=dict)

    _told: dict[int, int] = field(default_factory=dict)
    """By partition, the highest offset of what a client was told is stored."""
    _last: dict[int, int] = field(default_factory=dict)
    """By partition, the last offset, visible or not."""

    def stored(self, value: bytes, place: Place | None = None) -> None:
        """See Book."""
        super(Prices, self).stored(value, place)
        found = self.values[value].place
        if found is not None:  # of a transaction, a partition out of reach has it later
            self._told[found[0]] = max(self._told.get(found[0], -1), found[1])

    # ---- what the log says

    def applied(self, place: Place, price: Price, whose: tuple[int, int] | None) -> None:
        """A record is in the log for good. `whose`: (producer id, epoch) of its transaction."""
        self.passed(place[0], price.stamp_ms)
        self._last[place[0]] = place[1]
        if whose is None:
            self._add(place, price)
        elif whose[1] > self._ended.get((place[0], whose[0]), -1):
            self._held.setdefault((place[0], whose[0]), {})[place] = price

    def ended(self, partition: int, producer: int, epoch: int, committed: bool) -> None:
        """A transaction is over there."""
        held = self._held.pop((partition, producer), {})
        self._ended[partition, producer] = max(epoch, self._ended.get((partition, producer), -1))
        for place, price in held.items() if committed else ():
            self._add(place, price)
        if held:
            self.reached("prices of a transaction" if committed else "prices given up")

    def passed(self, partition: int, stamp_ms: int) -> None:
        """The log's time is at least that."""
        self._log_ms[partition] = max(self._log_ms.get(partition, 0), stamp_ms)

    def taken(self, partition: int, ranges: Iterable[tuple[int, int]]) -> None:
        """Compaction takes these records."""
        for first, last in ranges:
            for offset in range(first, last + 1):
                self._take((partition, offset))

    def _add(self, place: Place, price: Price) -> None:
        self._log[place] = price
        self._left.setdefault(price.key, {})[place] = None
        newest = self._newest.setdefault(price.key, place)
        if newest[0] != place[0]:
            self.broken(f"{self.name}: {price.key!r} is in partition {newest[0]} and in {place[0]}")
        self._newest[price.key] = max(newest, place)
        if price.value is not None:
            self.seen(price.value, place)

    def _take(self, place: Place) -> None:
        if place[1] >= self._last[place[0]]:
            self.broken(f"{self.name}: {place} is taken, and is the last record of its partition")
        if any(place in held for held in self._held.values()):
            self.broken(f"{self.name}: {place} is taken, and its transaction is not over")
        price = self._log.get(place)
        if price is None or place not in self._left[price.key]:
            return  # it was given up, or is said again
        del self._left[price.key][place]
        what = f"{self.name}: {place} of {price.key!r} is taken"
        if place != self._newest[price.key]:
            self.reached("price replaced")
            return
        if price.value is not None:
            self.broken(f"{what}, and is the newest of its key")
        elif self._left[price.key]:
            self.broken(f"{what}, a tombstone, before {min(self._left[price.key])}, which it replaces")
        elif self._log_ms[place[0]] < price.stamp_ms + self.tombstone_ms:
            self.broken(f"{what}, a tombstone of {price.stamp_ms}, at {self._log_ms[place[0]]}")
        self.reached("tombstone taken")

    # ---- what readers say

    def begin_read(self, *, at_rest: bool = False) -> Began:
        """Record the start of a full read. `at_rest` means that there were no recent writes."""
        floors = dict(self._last if at_rest else self._told)
        for partition, offset in sorted(place for held in self._held.values() for place in held):
            floors[partition] = min(floors.get(partition, -1), offset - 1)
        return Began(floors, dict(self._log_ms))

    def finish_read(self, began: Began, content: Mapping[int, Sequence[Shown]], stale_ms: int = STALE_MS) -> None:
        """It was shown this, by partition, up to the end. `stale_ms`: what a reader was shown may be so old."""
        known: dict[bytes, tuple[Place, bytes | None]] = {}
        for partition, records in content.items():
            last = -1
            for offset, key, value in records:
                place = partition, offset
                if offset <= last:
                    self.broken(f"{self.name}: {place} is shown behind {last}")
                last = offset
                price = self._log.get(place)
                if price is None or (price.key, price.value) != (key, value):
                    self.broken(f"{self.name}: {place} is shown as {key!r} {value!r:.40}; the log has {price}")
                else:
                    known[price.key] = place, value
        for key, place in self._newest.items():
            if place[1] <= began.floors.get(place[0], -1):
                self._judge(key, place, known.get(key), began, stale_ms)

    def _judge(
        self, key: bytes, place: Place, shown: tuple[Place, bytes | None] | None, began: Began, stale_ms: int
    ) -> None:
        """Check the value of a key after a full read that started before its latest record."""
        price, partition = self._log[place], place[0]
        if price.value is not None:
            if shown != (place, price.value):
                self.broken(f"{self.name}: the newest of {key!r} is at {place}, and a reader knows {shown}")
            return
        took_ms = self._log_ms[partition] - began.log_ms.get(partition, 0)
        if shown is not None and shown[1] is not None and took_ms + stale_ms < self.tombstone_ms:
            self.broken(f"{self.name}: {key!r} was removed at {place}, and a reader knows {shown}")

    def finish_log(self) -> None:
        """All transactions are over: what clients were told is stored is there, and in its order."""
        for partition, producer in self._held:
            self.broken(
                f"{self.name}: nobody has told partition {partition} how a transaction of {producer} ended"
            )
        for value, one in self.values.items():
            if one.fate == ACKNOWLEDGED and one.place is None:
                self.broken(f"{self.name}: {value[:40]!r} was acknowledged and is lost")
        partitions: dict[int, list[bytes]] = {}
        for (partition, _), price in sorted(self._log.items()):
            if price.value is not None:
                partitions.setdefault(partition, []).append(price.value)
        for partition, values in partitions.items():
            self._check_order(partition, values)
