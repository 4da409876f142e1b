"""Ticks and delivery times around the changes of clocks, with the time zones of every library.

The oracle reads a zoneinfo clock at every minute, and shares no code with the schedule.
"""

from datetime import UTC, datetime, timedelta, timezone
from functools import cache
from itertools import pairwise
from random import Random
from zoneinfo import ZoneInfo

import dateutil.tz
import pytest
import pytz

from plait.client.messages.delivery import delivery_headers
from plait.client.topics.reader import encode_position
from plait.worker.schedule import Schedule
from tests.sampling import sampled

ZONES = {
    "Europe/Berlin": 2021,
    "America/New_York": 2021,
    "Australia/Lord_Howe": 2021,  # by half an hour
    "America/Santiago": 2021,  # at midnight
    "America/Havana": 2021,  # repeats the hour after midnight
    "Africa/Casablanca": 2021,  # a negative saving
    "Europe/Dublin": 2021,
    "Pacific/Chatham": 2021,  # at 02:45
    "Antarctica/Troll": 2021,  # by two hours
    "America/St_Johns": 2010,  # at 00:01, back into the previous day
    "Pacific/Apia": 2011,  # skips 30 December
    "Europe/Moscow": 2014,  # a new standard time
    "Asia/Pyongyang": 2015,
}
"""Each with a year in which its clocks changed."""
LIBRARIES = (ZoneInfo, pytz.timezone, dateutil.tz.gettz)
MINUTE, HOUR, DAY = timedelta(minutes=1), timedelta(hours=1), timedelta(days=1)


@cache
def changes(name):
    """Return the hours in which a zone's offset changes."""
    zone = ZoneInfo(name)
    hours = [datetime(ZONES[name], 1, 1, tzinfo=UTC) + number * HOUR for number in range(365 * 24)]
    found = [a for a, b in pairwise(hours) if a.astimezone(zone).utcoffset() != b.astimezone(zone).utcoffset()]
    assert found
    return found


def clock(zone, around):
    """Return each minute of four days, with the clock's reading."""
    minutes = (around + number * MINUTE for number in range(-2 * 24 * 60, 2 * 24 * 60))
    return [(minute, minute.astimezone(zone).replace(tzinfo=None)) for minute in minutes]


def random_field(random, size, likely):
    step = random.choice([2, 3, 7, 15])
    values = {random.choice(likely), *random.sample(range(size), random.choice([0, 0, 2]))}
    listed = (",".join(map(str, values)), values)
    return random.choice([("*", range(size)), (f"*/{step}", range(0, size, step)), listed, listed, listed])


def random_schedule(random, near):
    """Return an expression, whether it has a fixed time of day, and a test for readings."""
    minute, minutes = random_field(random, 60, [0, 1, 15, 30, 45, 50, 59])
    hour, hours = random_field(random, 24, [(near.hour + shift) % 24 for shift in (-1, 0, 1, 2)])
    days = random.choice([None, None, near.day, (near + DAY).day])
    seconds = random.choice(["", "", "0 "])

    def matches(reading):
        return reading.minute in minutes and reading.hour in hours and days in (None, reading.day)

    return f"{seconds}{minute} {hour} {days or '*'} * *", not seconds and "*" not in minute + hour, matches


def expected_ticks(readings, is_fixed, matches):
    if not is_fixed:
        return [minute for minute, reading in readings if matches(reading)]
    ticks = set()
    reached = readings[0][1] - MINUTE
    for minute, reading in readings:
        while reached < reading:  # a fixed time runs when the clock first reaches or passes it
            reached += MINUTE
            if matches(reached):
                ticks.add(minute)
    return sorted(ticks)


@pytest.mark.parametrize("seed", sampled(range(20), [0]))
@pytest.mark.parametrize("name", ZONES)
def test_ticks_around_a_change_of_clocks(name, seed):
    random = Random(f"{name} {seed}")
    for change in changes(name):
        readings = clock(ZoneInfo(name), change)
        for _ in range(4):
            expression, is_fixed, matches = random_schedule(random, change.astimezone(ZoneInfo(name)))
            expected = expected_ticks(readings, is_fixed, matches)
            starts = [
                change + random.randrange(-90, 200) * MINUTE + random.choice([0, 0.5]) * MINUTE for _ in range(3)
            ]
            for library in LIBRARIES:
                schedule = Schedule(expression, library(name))
                for start in (change - random.randrange(30) * HOUR, *starts):
                    end = max(start, change) + 3 * HOUR
                    wanted = [tick for tick in expected if start < tick <= end]
                    assert list(schedule.between(start, end)) == wanted, (expression, library, start)
                local = [tick.astimezone(ZoneInfo(name)).isoformat() for tick in wanted]
                assert [schedule.local(tick).isoformat() for tick in wanted] == local
                assert schedule.latest(start, end) == max(wanted, default=None)


@pytest.mark.parametrize(
    "zone", [timezone(timedelta(minutes=345)), pytz.FixedOffset(345), dateutil.tz.tzoffset(None, 345 * 60)]
)
def test_ticks_at_a_fixed_offset(zone):
    start = datetime(2027, 1, 1, tzinfo=UTC)
    assert next(Schedule("0 6 * * *", zone).after(start)) == start + 15 * MINUTE


def sent_ms(when):
    """Return the time that the SDK sends, which is the same for every purpose."""
    headers = delivery_headers({"deliver_at": when, "expires_at": when})
    (time_ms,) = {encode_position(when)[1], *(int(value) for _, value in headers)}
    return time_ms


@pytest.mark.parametrize("name", ZONES)
def test_delivery_times_around_a_change_of_clocks(name):
    zone = ZoneInfo(name)
    for change in changes(name):
        for number in range(-8, 16):
            instant = change + number * 15 * MINUTE
            for library in LIBRARIES:
                assert sent_ms(instant.astimezone(library(name))) == instant.timestamp() * 1_000, library
            # The same with readings of the clock, including those that it skips or repeats.
            reading = change.astimezone(zone).replace(tzinfo=None) + number * 15 * MINUTE
            for library in LIBRARIES:
                wanted_ms = reading.replace(tzinfo=zone).timestamp() * 1_000
                assert sent_ms(reading.replace(tzinfo=library(name))) == wanted_ms, (library, reading)


def test_adding_to_a_pytz_time_adds_elapsed_time():
    before = pytz.timezone("Europe/Berlin").localize(datetime(2021, 3, 27, 12))
    assert sent_ms(before + DAY) - sent_ms(before) == 24 * 3_600_000


def test_the_last_day_of_the_calendar_converts():
    assert sent_ms(datetime(9999, 12, 31, 23, tzinfo=ZoneInfo("America/New_York"))) == 253_402_315_200_000


def test_a_seek_to_a_whole_millisecond_is_exact():
    for time_ms in range(2**30 * 1_000, 2**30 * 1_000 + 1_000):
        assert sent_ms(datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=time_ms)) == time_ms
