"""Log time: a leader's millisecond clock that tracks wall time without jumping.

Replicated deadlines, delays and retention use log time, so it must not go backwards, stand still, or jump when the
system clock is set. It advances with monotonic time and is slewed towards wall time, like adjtime(3). Larger
errors are left to node/partition/time_correction.py.
"""

from __future__ import annotations

from replication.runtime.environment import NS_PER_MS

SLEW_PERCENT = 5
"""Maximum percentage by which log time runs faster or slower than monotonic time while being corrected."""


class LogClock:
    """The leader's clock for log timestamps and deadlines. It follows wall time but never jumps."""

    __slots__ = ("_log_time_ns", "_monotonic_ns", "_started")

    def __init__(self) -> None:
        self._started = False
        self._monotonic_ns = 0
        self._log_time_ns = 0

    def log_time_ms(self, monotonic_ns: int, wall_ms: int, floor_ms: int) -> int:
        """Return the current log time, never below `floor_ms` (the last applied log time) or an earlier result.

        The first call after `reset` starts from wall time, so that time without a leader counts too.
        """
        if not self._started:
            self._started = True
            self._log_time_ns = max(wall_ms, floor_ms) * NS_PER_MS
        else:
            elapsed_ns = max(0, monotonic_ns - self._monotonic_ns)
            error_ns = wall_ms * NS_PER_MS - (self._log_time_ns + elapsed_ns)
            slew_ns = elapsed_ns * SLEW_PERCENT // 100
            self._log_time_ns += elapsed_ns + max(-slew_ns, min(slew_ns, error_ns))
            self._log_time_ns = max(self._log_time_ns, floor_ms * NS_PER_MS)
        self._monotonic_ns = max(monotonic_ns, self._monotonic_ns)
        return self._log_time_ns // NS_PER_MS

    def monotonic_ns_at(self, log_time_ms: int) -> int:
        """Estimate the monotonic time at which `log_time_ms` is reached, ignoring slew.

        A timer set from this may fire early by up to SLEW_PERCENT of its wait, and must then be set again.
        """
        return self._monotonic_ns + max(0, log_time_ms * NS_PER_MS - self._log_time_ns)

    def reset(self) -> None:
        """Restart from wall time, at the beginning of a term."""
        self.__init__()  # type: ignore[misc]  # this class has no subclasses
