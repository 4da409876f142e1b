"""Keeps the messages that this worker cannot decode for a newer one, as during a rolling deploy."""

from __future__ import annotations

from plait.worker.slots import Position

MESSAGES_MAX = 100_000
"""Further messages are dead-lettered at once."""
DELAY_MIN_S = 1.0
DELAY_MAX_S = 30.0


class DecodeGrace:
    """Each worker counts from when it first saw a message, so one that a deploy replaces in time gives none up."""

    def __init__(self, grace_s: float) -> None:
        self._grace_s = grace_s
        self._first_seen_s: dict[Position, float] = {}  # oldest first

    def has_seen(self, position: Position) -> bool:
        return position in self._first_seen_s

    def delay_s(self, position: Position, now_s: float) -> float | None:
        """Return for how long to postpone a message, or None if its time is up."""
        if position not in self._first_seen_s:
            self._forget_old(now_s)
            if len(self._first_seen_s) >= MESSAGES_MAX:
                return None
        waited_s = now_s - self._first_seen_s.setdefault(position, now_s)
        if waited_s >= self._grace_s:
            del self._first_seen_s[position]
            return None
        return min(max(DELAY_MIN_S, waited_s / 2), DELAY_MAX_S, self._grace_s - waited_s)

    def _forget_old(self, now_s: float) -> None:
        """Forget the messages that other workers have taken since."""
        while self._first_seen_s:
            position, seen_s = next(iter(self._first_seen_s.items()))
            if now_s - seen_s < 2 * self._grace_s + DELAY_MAX_S:
                return
            del self._first_seen_s[position]
