"""The instant that a `datetime` stands for, whichever library its time zone comes from.

zoneinfo, pytz and dateutil agree on the clock's reading at an instant, but not on the reverse. dateutil is an hour
early in a skipped hour, and in the repeated hour of a zone such as Dublin. So only the first conversion is used.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone, tzinfo

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)
_DAY = timedelta(days=1)
_BEFORE_STANDARD_TIME = ("LMT", "-00")
"""The names of a zone's first offset, such as +00:53 in Berlin. pytz uses it in `datetime(..., tzinfo=zone)`."""


def unix_ms(when: datetime) -> float:
    """Convert to Unix milliseconds. A skipped or repeated time of day means what it does with zoneinfo."""
    zone = when.tzinfo
    offset = when.utcoffset()
    if zone is None or offset is None:
        return when.timestamp() * 1_000
    reading = datetime.combine(when.date(), when.time(), UTC)
    is_localized_by_pytz = hasattr(zone, "localize") and when.tzname() not in _BEFORE_STANDARD_TIME
    if not isinstance(zone, timezone) and not is_localized_by_pytz:
        # A hand-written zone may be unable to convert, and so is any zone at the ends of the calendar.
        with suppress(NotImplementedError, ValueError, OverflowError):
            offset = _offset_of_reading(reading, zone, is_second_pass=bool(when.fold))
    return (reading - _EPOCH - offset) / _MILLISECOND  # exact for whole milliseconds, unlike `timestamp`


def offset_at(moment: datetime, zone: tzinfo) -> timedelta:
    """Return a zone's offset at a time in UTC."""
    return moment.astimezone(zone).replace(tzinfo=UTC) - moment


def _offset_of_reading(reading: datetime, zone: tzinfo, *, is_second_pass: bool) -> timedelta:
    """`reading` is labelled as UTC. This follows PEP 495."""
    before = offset_at(reading - _DAY, zone)
    after = offset_at(reading + _DAY, zone)
    if before == after:
        return before
    preferred = [after, before] if is_second_pass else [before, after]
    possible = (offset for offset in preferred if offset_at(reading - offset, zone) == offset)
    return next(possible, preferred[0])
