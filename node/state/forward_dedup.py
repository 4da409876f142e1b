"""Deduplicate publishes that a node forwards to a partition's leader, so that retries are stored once.

A forwarded batch carries a forward id: the sender's incarnation and a per-partition request number. Applying the
batch records its result under that id. A sender keeps its in-flight requests within FORWARD_WINDOW of its newest
one, so every possible retry is remembered. An older request is refused with an unknown outcome.

The table is replicated. It follows RIFL (Lee et al., SOSP 2015), with a window instead of client acks.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from replication.machine.interface import NewerVersion

ORIGIN_WINDOW = 256
"""How many of a sender's latest request numbers a partition remembers."""
ORIGINS_MAX = 1_024
"""Maximum node incarnations remembered per partition. The least recently active is evicted first."""
ORIGIN_QUIET_MS_MAX = 3_600_000
"""How long an idle incarnation is remembered. No request stays in flight this long."""
NODE_BITS = 32
"""The low bits of an incarnation that hold the node's start count. The node id is above them."""

SNAPSHOT_FORMAT = 1
"""First element of a snapshot."""

Origin = tuple[int, int]
"""(incarnation, request number)."""
NO_ORIGIN: Origin = (0, 0)
"""The forward id of a publish that will not be retried."""


def incarnation_of(node: int, start: int) -> int:
    """Combine a node id and its start count into a number that is unique in the cluster."""
    assert 0 < node < 1 << (63 - NODE_BITS), "node id out of range"
    assert 0 < start < 1 << NODE_BITS, "start count out of range"
    return node << NODE_BITS | start


class Stored(NamedTuple):
    """The result of a forwarded publish that was applied."""

    base_offset: int
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class Forgotten:
    """The request is older than the window, so its outcome is unknown."""


FORGOTTEN = Forgotten()


@dataclass(slots=True)
class _Life:
    """The recent requests of one node incarnation."""

    highest: int = 0
    last_stamp_ms: int = 0
    results: dict[int, Stored] = field(default_factory=dict)
    """Results by request number, all above `highest` - FORWARD_WINDOW."""


class OriginTable:
    """One partition's replicated results of forwarded publishes. Only `record` changes the table."""

    def __init__(self) -> None:
        self._lives: OrderedDict[int, _Life] = OrderedDict()  # least recently active first

    def __len__(self) -> int:
        return len(self._lives)

    def find(self, origin: Origin) -> Stored | Forgotten | None:
        """Return a request's outcome, or None if it was not applied."""
        incarnation, request = origin
        life = self._lives.get(incarnation)
        if life is None:
            return None
        if request <= life.highest - ORIGIN_WINDOW:
            return FORGOTTEN
        return life.results.get(request)

    def record(self, origin: Origin, base_offset: int, stamp_ms: int) -> None:
        """Remember the result of a forwarded publish."""
        incarnation, request = origin
        life = self._lives.get(incarnation)
        if life is None:
            life = self._lives[incarnation] = _Life()
            if len(self._lives) > ORIGINS_MAX:
                self._lives.popitem(last=False)
        else:
            self._lives.move_to_end(incarnation)
        life.last_stamp_ms = stamp_ms
        if request > life.highest:
            self._move_on(life, request)
        if request > life.highest - ORIGIN_WINDOW:
            life.results[request] = Stored(base_offset, stamp_ms)
        self._expire(stamp_ms)

    def snapshot(self) -> list[Any]:
        """Encode as [format, [[incarnation, highest, time, request, offset, time, ...], ...]], idlest first."""
        return [
            SNAPSHOT_FORMAT,
            [
                [
                    incarnation,
                    life.highest,
                    life.last_stamp_ms,
                    *(item for request in sorted(life.results) for item in (request, *life.results[request])),
                ]
                for incarnation, life in self._lives.items()
            ],
        ]

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> OriginTable:
        """Rebuild the table from a snapshot. Raises NewerVersion for an unknown format."""
        form, lives = snapshot
        if form != SNAPSHOT_FORMAT:
            raise NewerVersion(
                f"forwarded publish table has format {form}, but this version reads {SNAPSHOT_FORMAT}; "
                "upgrade this node"
            )
        table = cls()
        for incarnation, highest, stamp_ms, *flat in lives:
            results = {
                request: Stored(offset, when_ms)
                for request, offset, when_ms in zip(flat[::3], flat[1::3], flat[2::3], strict=True)
            }
            table._lives[incarnation] = _Life(highest, stamp_ms, results)
        return table

    def _move_on(self, life: _Life, highest: int) -> None:
        """Advance a sender's window to `highest`, dropping the results that fall out of it."""
        before, life.highest = life.highest, highest
        if highest - before >= ORIGIN_WINDOW:
            life.results.clear()
            return
        for request in range(before - ORIGIN_WINDOW + 1, highest - ORIGIN_WINDOW + 1):
            life.results.pop(request, None)

    def _expire(self, stamp_ms: int) -> None:
        while next(iter(self._lives.values())).last_stamp_ms <= stamp_ms - ORIGIN_QUIET_MS_MAX:
            self._lives.popitem(last=False)
