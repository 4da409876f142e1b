"""Exponential backoff with jitter."""

from __future__ import annotations

from random import Random

from plait.common.backoff import Backoff

BACKOFF_FIRST_S = 0.02
"""Maximum delay before the first retry."""
BACKOFF_MAX_S = 2.0
"""Maximum delay before any retry."""


class JitteredBackoff:
    """Retry delays for one operation.

    Each delay is 50% to 100% of the current bound, so clients of a restarted broker do not all reconnect at once.
    """

    __slots__ = ("_bounds_s", "_random")

    def __init__(self, random: Random) -> None:
        self._random = random
        self._bounds_s = Backoff(BACKOFF_FIRST_S, BACKOFF_MAX_S)

    def next_s(self) -> float:
        """Return the next retry delay with jitter, and double the base delay up to BACKOFF_MAX_S."""
        bound_s = self._bounds_s.next()
        return bound_s * (0.5 + 0.5 * self._random.random())

    def reset(self) -> None:
        """Return to the shortest delay after a success."""
        self._bounds_s.reset()
