"""Reference model of delays, TTLs, priorities and message groups, with one entry per record."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from node.delivery.attributes import RecordAttributes
from node.delivery.record_state import (
    DEAD_LETTER_PENDING,
    DELAYED,
    DELIVERIES,
    EXPIRED,
    LEASED,
    NEVER_MS,
    OVERFLOW,
    READY,
    REJECTED,
    DeliveryRules,
)

NEW, DONE, SCHEDULED = -1, 0, -2
UNLEASED = (NEW, READY, DELAYED, SCHEDULED)


@dataclass(frozen=True)
class Cell:
    """One record."""

    kind: int = NEW
    deliveries: int = 0
    until_ms: int = NEVER_MS
    leased_ms: int = 0
    lease_id: int = -1
    consumer: str = ""
    priority: int = 0
    group: str = ""
    expires_ms: int = 0


@dataclass
class Model:
    """The state of every record."""

    cells: list[Cell] = field(default_factory=list)
    rules: DeliveryRules = field(default_factory=DeliveryRules)
    given_up: list[tuple[int, int]] = field(default_factory=list)
    """(offset, reason) of each dead-lettered record, in order."""

    def store(self, attributes: RecordAttributes, stamp: int) -> None:
        later = attributes.deliver_at_ms > stamp
        cell = Cell(
            SCHEDULED if later else NEW,
            until_ms=attributes.deliver_at_ms if later else NEVER_MS,
            priority=attributes.priority,
            group=attributes.group,
            expires_ms=attributes.expires_at_ms,
        )
        self.cells += [cell] * (attributes.last - attributes.first + 1)

    def of(self, *kinds: int) -> list[int]:
        return [offset for offset, cell in enumerate(self.cells) if cell.kind in kinds]

    def eligible(self) -> list[int]:
        """Return the leasable offsets in delivery order."""
        heads: dict[str, int] = {}
        for offset, cell in enumerate(self.cells):
            if cell.group and cell.kind != DONE:  # a dead letter has left its group
                heads.setdefault(cell.group, offset)
        can = [offset for offset in self.of(NEW, READY) if heads.get(self.cells[offset].group, offset) == offset]
        return sorted(can, key=lambda offset: (-self.cells[offset].priority, offset))

    def lease(self, stamp: int, lease_id: int, consumer: str, wanted: list[int], lease_ms: int) -> list[int]:
        got = []
        for offset in sorted(set(wanted)):
            cell = self.cells[offset]
            if offset in self.eligible() and not 0 < cell.expires_ms <= stamp:
                until = min(stamp + lease_ms, NEVER_MS)
                self.cells[offset] = replace(
                    cell,
                    kind=LEASED,
                    deliveries=cell.deliveries + 1,
                    until_ms=until,
                    leased_ms=stamp,
                    lease_id=lease_id,
                    consumer=consumer,
                )
                got.append(offset)
        return got

    def claim(
        self, stamp: int, lease_id: int, consumer: str, lease_ms: int, idle_ms: int, limit: int, counts: bool
    ) -> list[int]:
        """Claim other consumers' records, oldest lease first."""
        others = [o for o in self.of(LEASED) if self.cells[o].consumer != consumer]
        idle = [o for o in others if stamp - self.cells[o].leased_ms >= idle_ms]
        got = []
        for offset in sorted(idle, key=lambda o: (self.cells[o].lease_id, o))[:limit]:
            cell = self.cells[offset]
            deliveries, until = cell.deliveries + counts, min(stamp + lease_ms, NEVER_MS)
            if 0 < self.rules.max_deliveries < deliveries or 0 < cell.expires_ms <= stamp:
                self.back(offset, stamp)
                continue
            self.cells[offset] = replace(
                cell, deliveries=deliveries, until_ms=until, leased_ms=stamp, lease_id=lease_id, consumer=consumer
            )
            got.append(offset)
        return sorted(got)

    def back(self, offset: int, stamp: int, delay_ms: int = 0, counts: bool = True) -> None:
        cell = self.cells[offset]
        most = self.rules.max_deliveries
        if most and counts and cell.kind == LEASED and cell.deliveries >= most:
            self.dead_letter(offset, DELIVERIES)
            return
        deliveries = cell.deliveries if counts else cell.deliveries - 1
        kind = DELAYED if delay_ms else READY if deliveries else NEW
        until = stamp + delay_ms if delay_ms else NEVER_MS
        self.cells[offset] = replace(
            cell, kind=kind, deliveries=deliveries, until_ms=until, lease_id=-1, consumer=""
        )

    def dead_letter(self, offset: int, why: int) -> None:
        to_letters = self.rules.expired_dead_letters if why == EXPIRED else self.rules.dead_letters
        self.finish(offset, DEAD_LETTER_PENDING if to_letters or why == OVERFLOW else DONE, why)

    def finish(self, offset: int, kind: int = DONE, why: int = 0) -> None:
        if kind == DEAD_LETTER_PENDING:
            self.given_up.append((offset, why))
        self.cells[offset] = Cell(kind, self.cells[offset].deliveries)

    def lock_for_redrive(self, offsets: list[int]) -> None:
        """Lock records for a redrive. They keep their message group and TTL."""
        for offset in offsets:
            self.cells[offset] = replace(self.cells[offset], kind=DEAD_LETTER_PENDING)

    def unlock_from_redrive(self, offsets: list[int]) -> None:
        for offset in offsets:
            cell = self.cells[offset]
            kind = DELAYED if cell.until_ms < NEVER_MS else READY if cell.deliveries else NEW
            self.cells[offset] = replace(cell, kind=kind)

    def reject(self, offsets: list[int]) -> None:
        for offset in offsets:
            self.dead_letter(offset, REJECTED)

    def due(self, stamp: int) -> None:
        late = [
            (cell.until_ms, o)
            for o, cell in enumerate(self.cells)
            if cell.until_ms <= stamp and cell.kind in (LEASED, DELAYED)
        ]
        for _, offset in sorted(late):
            self.back(offset, stamp)
        for offset in self.of(SCHEDULED):
            if self.cells[offset].until_ms <= stamp:
                self.cells[offset] = replace(self.cells[offset], kind=NEW, until_ms=NEVER_MS)
        expired = [(self.cells[o].expires_ms, o) for o in self.of(*UNLEASED)]
        for expires, offset in sorted(expired):
            if 0 < expires <= stamp:
                self.dead_letter(offset, EXPIRED)
