import random
from datetime import datetime, timedelta

from gateways.sqs.sns.notification import format_time


def test_timestamps_agree_with_datetime():
    leap_day_ms = 951_782_400_000
    for time_ms in (0, leap_day_ms - 1, leap_day_ms, *random.Random(1).sample(range(1 << 42), 1_000)):
        expected = datetime.fromisoformat("1970-01-01") + timedelta(milliseconds=time_ms)
        assert format_time(time_ms) == expected.isoformat(timespec="milliseconds") + "Z"
