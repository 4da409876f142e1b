"""Node incarnations, used to detect a data directory that was rolled back or replaced.

Each start of a node is an incarnation with a sequence number and a random token. The disk keeps its recent tokens,
and a peer checks that they include the last one it saw. Numbers alone are not enough, because an old copy of a
disk can reach any number by restarting.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from msgspec import Struct

TOKEN_BITS = 32
"""Size of the random token drawn at each start."""
HISTORY_KEPT_MAX = 64
"""Number of this node's recent startups remembered on disk, in addition to the last one that each peer saw."""
HISTORY_SENT_MAX = 192
"""Maximum number of past startups that a node lists in a handshake."""


class Incarnation(Struct, frozen=True):
    """One startup of a node, numbered from 1. Number 0 means that no startup is known."""

    number: int
    token: int = 0
    """Random token drawn at startup, or 0 if unknown."""
    later: int = 0
    """The number of a later startup that is known only from the catalogue, which has no tokens."""

    def can_follow(self, former: Incarnation) -> bool:
        """Return whether this incarnation can have followed `former` on the same disk."""
        return self.number > former.number or (self.number == former.number and not former.token)

    def is_in_history(self, number: int, past: Mapping[int, int]) -> bool:
        """Return whether this incarnation is in the history `past` of a disk now at incarnation `number`.

        If either side has no tokens, only the numbers are compared.
        """
        if number < max(self.number, self.later):
            return False
        return not self.token or not past or past.get(self.number) == self.token


def trim_history(past: Mapping[int, int], needed: Collection[int]) -> dict[int, int]:
    """Trim an incarnation history to the most recent entries plus those in `needed`."""
    latest = sorted(past)[-HISTORY_KEPT_MAX:]
    return {number: past[number] for number in sorted({*latest, *needed} & past.keys())}


def encode_history(past: Mapping[int, int]) -> list[int]:
    """Flatten an incarnation history to [number, token, number, token, ...] for a handshake."""
    return [part for number in sorted(past) for part in (number, past[number])]


def decode_history(encoded: Any) -> dict[int, int] | None:
    """Decode a flattened incarnation history, or return None if it is malformed."""
    if type(encoded) is not list or len(encoded) % 2 or len(encoded) > 2 * HISTORY_SENT_MAX:
        return None
    if not all(type(part) is int and 0 <= part < 1 << 63 for part in encoded):
        return None
    return dict(zip(encoded[::2], encoded[1::2], strict=True))
