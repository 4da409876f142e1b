"""What the comparisons of replicas have found, and when the next one is due.

Rule: a mismatch stays open until all replicas of its group have given one hash, or the group is deleted.
"""

from __future__ import annotations

from typing import Any

from msgspec import Struct, msgpack
from msgspec.structs import replace

from cluster.model.comparison_commands import (
    ComparisonCommand,
    KeepReplica,
    RecordComparison,
    RecordMismatch,
    RecordRepair,
    RequestComparison,
)
from cluster.model.features import FIRST_FEATURE, LEVEL_10

REPAIRED_MAX = 20
"""The latest repaired mismatches that are remembered."""
INCOMPLETE_RETRY_MS = 300_000
"""The longest wait for the next comparison, after one that could not compare every group."""
LATE_INTERVALS = 3
LATE_MS = 3_600_000
"""Comparisons are late if none has covered every group for LATE_INTERVALS intervals and this long."""


class Mismatch(Struct, frozen=True):
    """A Raft group whose replicas were found to differ."""

    group: int
    found_ms: int
    first_replicas: list[int] = []
    """The ids of the members when it was found. A later member is a copy of the leader, and no second opinion."""
    index: int = 0
    """The log index of the latest comparison that was recorded. `sides` and `leader` are from it too."""
    sides: list[list[int]] = []
    """The nodes that gave a hash, grouped by that hash."""
    leader: int = 0
    rebuilt: list[int] = []
    """The nodes whose replicas have been told to rebuild."""
    copied: list[int] = []
    """The nodes that have kept a copy of their replica while no state could be preferred."""
    is_rebuilding: bool = False
    """False if no state may be preferred, so that an administrator has to choose."""
    kept_node: int = 0
    """The node that an administrator has chosen, or 0."""
    repaired_ms: int = 0


class Comparisons(Struct):
    requests: int = 0
    """How many comparisons administrators and upgrades have asked for."""
    last: RecordComparison | None = None
    complete_ms: int = 0
    """When the last comparison that covered every group ended. Before that, when comparing became possible."""
    found: int = 0
    """How many mismatches have ever been opened."""
    mismatches: dict[int, Mismatch] = {}
    """The open mismatches, by Raft group."""
    repaired: list[Mismatch] = []
    """Oldest first."""

    def on_level_raised(self, old_level: int, new_level: int, log_time_ms: int) -> None:
        """Ask for a comparison, because different versions have applied the logs. A new cluster needs none."""
        if new_level < LEVEL_10:  # Replay only: logs from below that level, which had no comparisons
            return
        self.complete_ms = self.complete_ms or log_time_ms
        if old_level != FIRST_FEATURE:
            self.requests += 1

    def apply(self, command: ComparisonCommand) -> None:
        match command:
            case RequestComparison():
                self.requests += 1
            case RecordComparison():
                self.last = command
                if not command.unknown:
                    self.complete_ms = command.log_time_ms
            case RecordMismatch():
                self._record_mismatch(command)
            case KeepReplica() if command.group in self.mismatches:
                self.mismatches[command.group] = replace(self.mismatches[command.group], kept_node=command.node)
            case RecordRepair() if command.group in self.mismatches:
                mismatch = self.mismatches.pop(command.group)
                self.repaired.append(replace(mismatch, repaired_ms=command.log_time_ms))
                del self.repaired[:-REPAIRED_MAX]

    def group_deleted(self, group: int) -> None:
        self.mismatches.pop(group, None)

    def _record_mismatch(self, command: RecordMismatch) -> None:
        earlier = self.mismatches.get(command.group)
        if earlier is None:
            self.found += 1
            earlier = Mismatch(command.group, command.log_time_ms, command.replicas)
        self.mismatches[command.group] = replace(
            earlier,
            index=command.index,
            sides=command.sides,
            leader=command.leader,
            rebuilt=sorted({*earlier.rebuilt, *command.rebuilding}),
            copied=sorted({*earlier.copied, *command.copied}),
            is_rebuilding=bool(command.rebuilding),
        )

    def has_served(self, request: int) -> bool:
        """Return whether a comparison that began after the request with this number has ended."""
        served = self.last.request if self.last is not None else 0
        return served >= request

    def wait_ms(self, now_ms: int, interval_s: int | None) -> int | None:
        """Return the time until the next comparison is due, or None if none is planned."""
        if not self.has_served(self.requests):
            return 0
        if interval_s is None:
            return None
        interval_ms = interval_s * 1_000
        if self.last is not None and self.last.unknown:
            interval_ms = min(interval_ms, INCOMPLETE_RETRY_MS)
        last_ms = self.last.log_time_ms if self.last is not None else self.complete_ms
        # A time in the future comes from a clock that was ahead, and must not put comparisons off.
        return max(0, interval_ms - abs(now_ms - last_ms))

    def is_late(self, now_ms: int, interval_s: int | None) -> bool:
        if interval_s is None or not self.complete_ms:
            return False
        return now_ms - self.complete_ms > LATE_INTERVALS * interval_s * 1_000 + LATE_MS

    def to_sections(self) -> dict[str, Any]:
        """Return this table's part of the catalogue's snapshot. There is none before `on_level_raised`."""
        if self == Comparisons():
            return {}
        return {"comparisons": msgpack.encode(self)}

    @classmethod
    def from_section(cls, section: bytes | None) -> Comparisons:
        return cls() if section is None else msgpack.decode(section, type=cls)
