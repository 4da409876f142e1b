"""Times as text."""

from plait.common.times import format_time

LEAP_DAY_MS = 951_782_400_000


def test_time_is_in_utc_and_never_rounded_up():
    assert format_time(0) == "1970-01-01T00:00:00.000Z"
    assert format_time(LEAP_DAY_MS) == "2000-02-29T00:00:00.000Z"
    assert format_time(LEAP_DAY_MS - 1) == "2000-02-28T23:59:59.999Z"
    assert format_time(LEAP_DAY_MS - 1, "seconds") == "2000-02-28T23:59:59Z"


def test_time_after_the_year_9999_stays_a_number():
    assert format_time(1 << 62) == str(1 << 62)
