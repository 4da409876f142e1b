"""How stored times change when the log time is corrected. See docs/decisions/0017-clock-errors.md.

The log time is the highest timestamp in a Raft log. A clock that was ahead leaves it in the future, together with
the deadlines that were derived from it.
"""

from __future__ import annotations

from typing import NamedTuple

KEY_WINDOW_MS = 3_600_000
"""A Redis key's deadline moves with the log time if the two are at most this far apart."""


class TimeShift(NamedTuple):
    """Adds `by_ms`, which is negative in a rewind, to each time at or after `since_ms`.

    A result that would be earlier than `since_ms` becomes `since_ms`.
    """

    since_ms: int
    by_ms: int

    @classmethod
    def rewind(cls, log_time_ms: int, to_ms: int) -> TimeShift:
        """Return the shift that moves the log time back to `to_ms`.

        For example, in a rewind from 100 to 40, a deadline at 110 becomes 50, and so stays 10 ahead. A past event
        at 70 becomes 40, and one at 30 is unchanged.
        """
        return cls(to_ms, min(0, to_ms - log_time_ms))

    def of(self, time_ms: int) -> int:
        """Return a time after the shift."""
        return time_ms if time_ms < self.since_ms else max(self.since_ms, time_ms + self.by_ms)

    @property
    def whole_from_ms(self) -> int:
        """The earliest time that moves by the whole of `by_ms`, instead of stopping at `since_ms`."""
        return max(self.since_ms, self.since_ms - self.by_ms)

    def of_each(self, times_ms: list[int | None]) -> list[int | None]:
        """Like `of` for each time, but several times faster."""
        since_ms, by_ms = self
        whole_from_ms = self.whole_from_ms
        shifted: list[int | None] = []
        for time_ms in times_ms:
            if time_ms is None or time_ms < since_ms:
                shifted.append(time_ms)
            elif time_ms < whole_from_ms:
                shifted.append(since_ms)
            else:
                shifted.append(time_ms + by_ms)
        return shifted

    def of_key_deadline(self, deadline_ms: int) -> int:
        """Return a Redis key's deadline after a rewind.

        A key does not record when its deadline was set. One near the wrong log time was probably derived from it,
        and moves. A distant one may be right, and stays.
        """
        wrong_log_time_ms = self.since_ms - self.by_ms
        is_near = abs(deadline_ms - wrong_log_time_ms) <= KEY_WINDOW_MS
        return self.of(deadline_ms) if is_near else deadline_ms
