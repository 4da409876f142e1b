"""Data that a release stored while its clock was ten days ahead obeys the right time after an upgrade."""

from __future__ import annotations

import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest
import redis

from tests.compat.processes import CURRENT, Broker, extract_release, wait_until
from tests.compat.scenario import client_of, read, take


def redis_of(broker: Broker) -> redis.Redis:
    return redis.Redis.from_url(f"redis://{broker.ready()['redis']}")


def can_increment(keys: redis.Redis) -> bool:
    with suppress(redis.ResponseError):
        return keys.incr("probe") > 0
    return False


@pytest.mark.verify
def test_log_time_recovers_in_data_of_the_release(tmp_path_factory, tmp_path):
    ahead = extract_release(tmp_path_factory.mktemp("release"), "e57d41de").at(int(time.time()) + 10 * 86_400)
    with Broker(ahead, tmp_path, redis="127.0.0.1:0") as broker:
        ahead.run("tests.compat.wrong_clock", broker.address)
        with redis_of(broker) as keys:
            keys.set("session", "x", ex=1_800)
        broker.stop()
        broker.start(CURRENT)
        with client_of(broker.address) as client, redis_of(broker) as keys:
            wait_until(lambda: can_increment(keys), "feature level 7")
            jobs, in_an_hour = client.queue("jobs"), datetime.now(UTC) + timedelta(hours=1)
            jobs.publish(b"later", deliver_at=in_an_hour)
            jobs.publish(b"valid", expires_at=in_an_hour)
            assert take(jobs.consume(), 2) == [b"old", b"valid"]
            assert read(client.topic("events")) == [b"event"]
            keys.set("lock", "x", px=100)
            wait_until(lambda: keys.get("lock") is None, "the lock to expire")
            assert 0 < keys.ttl("session") <= 1_800
        assert broker.logged_errors() == []
