"""Node incarnations, used to detect a data directory that was rolled back or replaced.

Each start of a node is an incarnation with a sequence number and a random token. The disk keeps its recent tokens,
and a peer checks that they include the last one it saw. Numbers alone are not enough, because an old copy of a
disk can reach any number by restarting.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

MARK_BITS = 32
"""Size of the random token drawn at each start."""
PAST_LIVES_MAX = 64
"""Recent incarnations kept on disk, in addition to the last one that each peer saw."""
PAST_TOLD_MAX = 192
"""Maximum incarnations listed in a handshake."""


@dataclass(frozen=True, slots=True)
class Life:
    """One start of a node. Number 0 precedes all real incarnations."""

    number: int
    mark: int = 0
    """Random token drawn at startup, or 0 if unknown."""

    def is_behind(self, former: Life) -> bool:
        """Return whether this incarnation can have followed `former` on the same disk."""
        return self.number > former.number or (self.number == former.number and not former.mark)

    def is_of(self, number: int, past: Mapping[int, int]) -> bool:
        """Return whether this incarnation is in the history `past` of a disk now at incarnation `number`.

        If either side has no tokens, only the numbers are compared.
        """
        if number < self.number:
            return False
        return not self.mark or not past or past.get(self.number) == self.mark


def remembered(past: Mapping[int, int], needed: Collection[int]) -> dict[int, int]:
    """Trim an incarnation history to the most recent entries plus those in `needed`."""
    latest = sorted(past)[-PAST_LIVES_MAX:]
    return {number: past[number] for number in sorted({*latest, *needed} & past.keys())}


def encode_past(past: Mapping[int, int]) -> list[int]:
    """Flatten an incarnation history to [number, token, number, token, ...] for a handshake."""
    return [part for number in sorted(past) for part in (number, past[number])]


def decode_past(told: Any) -> dict[int, int] | None:
    """Decode a flattened incarnation history, or return None if it is malformed."""
    if type(told) is not list or len(told) % 2 or len(told) > 2 * PAST_TOLD_MAX:
        return None
    if not all(type(part) is int and 0 <= part < 1 << 63 for part in told):
        return None
    return dict(zip(told[::2], told[1::2], strict=True))
