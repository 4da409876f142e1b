"""Transactions that have ended, for a place that they come to: nothing of them may begin there any more.

A transaction may begin somewhere until a time that its coordinator sets, by the clock of that place's log. Its end
is remembered as long, so that what was late on its way begins nothing that nobody would end.

That clock may be far ahead, since a log's time never goes back. Whoever is refused for its sake only is told what
it shows, and may begin until LATE_MS after that, if the transaction turns out to be ongoing still: its end comes
later than that, and is remembered for LATE_MS, too. Pure.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from itertools import islice

from plait.wire.errors import TransactionAborted
from replication.machine.interface import STEP_ITEMS, Steps
from replication.machine.snapshot_rows import pack_rows, unpack_rows

LATE_MS = 60_000
"""How long after its time limit a transaction may still come to a partition, by the clock of that one."""
LOOKED_AT = 10
"""Remembered ends that are looked at whenever another one comes: those that are over are forgotten, the others
wait for their next turn. So one that lasts long holds up nothing."""


class Fences:
    """Transactions that have ended: nothing of them may begin any more."""

    def __init__(self) -> None:
        self._ended: OrderedDict[int, tuple[int, int]] = OrderedDict()  # producer id: (epoch, until when)

    def __len__(self) -> int:
        return len(self._ended)

    def end(self, stamp_ms: int, producer_id: int, epoch: int, until_ms: int) -> None:
        """That epoch and all before it have ended; they cannot begin after `until_ms` anyway, unless they were
        told that the clock is ahead of that."""
        if until_ms < stamp_ms:
            until_ms = stamp_ms + LATE_MS
        known = self._ended.pop(producer_id, (-1, 0))
        self._ended[producer_id] = max(known[0], epoch), max(known[1], until_ms)
        for producer_id in list(islice(self._ended, LOOKED_AT)):
            if self._ended[producer_id][1] < stamp_ms:
                del self._ended[producer_id]
            else:
                self._ended.move_to_end(producer_id)

    def refuse(self, stamp_ms: int, producer_id: int, epoch: int, until_ms: int) -> TransactionAborted | None:
        """Why a transaction cannot begin that may do so until `until_ms`; with `clock_ms` if only for its time."""
        whose = f"the transaction of producer {producer_id}, epoch {epoch}"
        if epoch <= self._ended.get(producer_id, (-1, 0))[0]:
            return TransactionAborted(f"{whose} has ended; nothing was done: begin a new one", epoch=epoch)
        if stamp_ms > until_ms:
            return TransactionAborted(
                f"{whose} came {(stamp_ms - until_ms) / 1_000:,.0f} s too late, by the clock of where it came to; "
                "nothing was done: begin a new one",
                epoch=epoch,
                clock_ms=stamp_ms,
            )
        return None

    def snapshot(self) -> Steps[list[bytes]]:
        """Canonical: whose turn is next is part of the state."""
        return pack_rows((producer_id, *known) for producer_id, known in list(self._ended.items()))

    @classmethod
    def restored(cls, snapshot: Iterable[bytes]) -> Steps[Fences]:
        """What `snapshot` described."""
        fences = cls()
        for producer_id, epoch, until_ms in unpack_rows(snapshot):
            fences._ended[producer_id] = epoch, until_ms
            if len(fences) % STEP_ITEMS == 0:
                yield
        return fences
