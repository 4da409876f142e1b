"""Cron expressions in time zones."""

import sys
from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest

import plait
from plait.worker.schedule import Schedule

SPRING, AUTUMN = datetime(2027, 3, 28, tzinfo=UTC), datetime(2027, 10, 31, tzinfo=UTC)
"""An hour before Berlin's clocks change."""
HOUR = timedelta(hours=1)


@pytest.mark.parametrize(
    ("expression", "day", "expected"),
    [
        ("30 2 * * *", SPRING, ["03:00+0200"]),
        ("0,30 2,3 * * *", SPRING, ["03:00+0200", "03:30+0200"]),
        ("30 2 * * *", AUTUMN, ["02:30+0200"]),
        ("0 3 * * *", AUTUMN, ["03:00+0100"]),
        ("30 * * * *", SPRING, ["00:30+0100", "01:30+0100", "03:30+0200", "04:30+0200"]),
        ("30 * * * *", AUTUMN, ["01:30+0200", "02:30+0200", "02:30+0100", "03:30+0100"]),
        ("0 30 2 * * *", SPRING, []),
        ("0 30 2 * * *", AUTUMN, ["02:30+0200", "02:30+0100"]),
    ],
)
def test_daylight_saving_changes(expression, day, expected):
    schedule = Schedule(expression, "Europe/Berlin")
    minutes = [day - HOUR + timedelta(minutes=each, milliseconds=3) for each in range(241)]
    ticks = list(schedule.between(minutes[0], minutes[-1]))
    assert [f"{tick.astimezone(schedule.timezone):%H:%M%z}" for tick in ticks] == expected
    assert [tick for step in pairwise(minutes) if (tick := schedule.latest(*step))] == ticks
    for end in minutes[::15]:
        assert schedule.latest(minutes[0], end) == max((tick for tick in ticks if tick <= end), default=None)


@pytest.mark.parametrize(
    ("expression", "expected"), [("* * * * * *", SPRING), ("0 0 29 2 *", datetime(2024, 2, 29, tzinfo=UTC))]
)
def test_latest_tick_of_a_long_gap(expression, expected):
    assert Schedule(expression, "UTC").latest(datetime(1990, 1, 1, tzinfo=UTC), SPRING) == expected


@pytest.mark.parametrize(
    ("expression", "timezone", "error"),
    [
        ("61 * * * *", "UTC", "bad minute"),
        ("@daily", "UTC", "wrong number of fields"),
        ("0 0 30 2 *", "UTC", "bad day-of-month"),
        ("0 0 */30 2 MON#5", "UTC", "no date matches"),
        (print, "UTC", "Expected a cron expression"),
        *(("* * * * *", zone, "Unknown time zone") for zone in ("Berlin", "Europe", "", None)),
    ],
)
def test_invalid_schedule(expression, timezone, error):
    with pytest.raises(plait.SettingInvalid, match=error):
        Schedule(expression, timezone)


def test_missing_extra_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "cronsim", None)
    with pytest.raises(ImportError, match="pip install cronsim"):
        Schedule("* * * * *", "UTC")
