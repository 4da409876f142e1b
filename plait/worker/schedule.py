"""The ticks of a cron expression in a time zone. No I/O and no clock."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from itertools import takewhile

from plait.wire.errors import SettingInvalid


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
        try:
            next(self.after(datetime(2000, 1, 1, tzinfo=UTC)))
        except (CronSimError, StopIteration) as error:
            raise SettingInvalid(
                f"Invalid cron expression {expression!r}: {str(error).lower() or 'no date matches'}. The fields "
                "are minute, hour, day of month, month and day of week."
            ) from None

    def after(self, start: datetime) -> Iterator[datetime]:
        """Yield the ticks after `start`, in order."""
        for local in self._iterate(self.expression, start.astimezone(self.timezone)):
            # In the hour that repeats when daylight saving ends, cronsim also returns ticks of the first pass.
            if (tick := local.astimezone(UTC)) > start:
                yield (start := tick)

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
