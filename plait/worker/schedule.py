"""The ticks of a cron expression in a time zone. No I/O and no clock.

cronsim only matches readings of the wall clock. The zone is only asked to convert from UTC, which is the one thing
that zoneinfo, pytz and dateutil do alike.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from datetime import timezone as fixed_offset
from itertools import takewhile

from plait.client.runtime.instants import offset_at
from plait.wire.errors import SettingInvalid

SECOND = timedelta(seconds=1)
DAY = timedelta(days=1)
"""No zone changes its offset twice in this time, or sets its clocks back by more."""


class Schedule:
    """Returns times in UTC, because Python compares two times of one zone without their offsets."""

    def __init__(self, expression: str, timezone: str | tzinfo) -> None:
        """Raises SettingInvalid, or ImportError if the extra `cron` is not installed."""
        try:
            from cronsim import CronSim, CronSimError
        except ImportError as error:
            raise ImportError("Periodic jobs need the package cronsim. Run: pip install cronsim") from error
        if not isinstance(expression, str):
            raise SettingInvalid(f'Expected a cron expression, as in @app.cron("0 3 * * *"), got {expression!r}.')
        self.expression = expression
        self.timezone = _zone(timezone)
        self._iterate = CronSim
        fields = expression.split()
        self._is_fixed_time = len(fields) == 5 and not any(field.startswith("*") for field in fields[:2])
        """As in Debian's cron, such a time runs once even if the clocks skip or repeat it."""
        try:
            next(self.after(datetime(2000, 1, 1, tzinfo=UTC)))
        except (CronSimError, StopIteration) as error:
            raise SettingInvalid(
                f"Invalid cron expression {expression!r}: {str(error).lower() or 'no date matches'}. The fields "
                "are minute, hour, day of month, month and day of week."
            ) from None

    def after(self, start: datetime) -> Iterator[datetime]:
        """Yield the ticks after `start`, in order."""
        latest = start.astimezone(UTC).replace(microsecond=0)
        position = latest
        offset = self._offset(position)
        readings = self._iterate(self.expression, self._reading_covered_at(position))
        reading = next(readings, None)
        while reading is not None:
            tick = max(reading - offset, position)  # a skipped reading runs when the clocks have changed
            change = self._first_change(position, tick)
            if change is None:
                if tick > latest:
                    yield (latest := tick)
                position = tick
                reading = next(readings, None)
                continue
            position = change
            offset = self._offset(change)
            if not self._is_fixed_time:
                readings = self._iterate(self.expression, change + offset - SECOND)
                reading = next(readings, None)

    def local(self, tick: datetime) -> datetime:
        """Return a tick as the zone's clocks show it. With dateutil, `astimezone` can give a wrong offset."""
        return tick.astimezone(fixed_offset(self._offset(tick)))

    def _reading_covered_at(self, moment: datetime) -> datetime:
        """Return the reading of the wall clock after which ticks remain. Readings are labelled as UTC."""
        reading = moment + self._offset(moment)
        if self._is_fixed_time and (change := self._first_change(moment - DAY, moment)):
            return max(reading, change - SECOND + self._offset(change - SECOND))  # the first pass has run
        return reading

    def _offset(self, moment: datetime) -> timedelta:
        return offset_at(moment, self.timezone)

    def _first_change(self, start: datetime, end: datetime) -> datetime | None:
        """Return the first second after `start`, up to `end`, that has another offset."""
        offset = self._offset(start)
        low = start
        high = min(low + DAY, end)
        while self._offset(high) == offset:
            if high == end:
                return None
            low = high
            high = min(low + DAY, end)
        while high - low > SECOND:
            middle = low + (high - low) // SECOND // 2 * SECOND
            if self._offset(middle) == offset:
                low = middle
            else:
                high = middle
        return high

    def between(self, start: datetime, end: datetime) -> Iterator[datetime]:
        """Yield the ticks after `start`, up to and including `end`."""
        return takewhile(lambda tick: tick <= end, self.after(start))

    def latest(self, start: datetime, end: datetime) -> datetime | None:
        """Return the last of `between`, searching from `end` so that a long gap is not iterated."""
        span = timedelta(seconds=1)
        while not (tick := max(self.between(max(start, end - span), end), default=None)) and end - span > start:
            span *= 2
        return tick


def _zone(timezone: str | tzinfo) -> tzinfo:
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError  # workers without periodic jobs need not load it

    if isinstance(timezone, tzinfo):
        return timezone
    try:
        return UTC if timezone == "UTC" else ZoneInfo(timezone)
    except (ZoneInfoNotFoundError, ValueError, TypeError, OSError):
        raise SettingInvalid(
            f'Unknown time zone {timezone!r}. Use a name such as "Europe/Berlin". If the system has no time zone '
            "database, run: pip install tzdata"
        ) from None
