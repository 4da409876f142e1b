"""Compares Plait queues with Redis Streams consumer groups. See docs/reference/rabbitmq-and-redis.md."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest
import redis
from hypothesis import given

import plait.blocking
from tests.differential.histories import History, Rules, histories, played
from tests.differential.plait_queue import PlaitQueue
from tests.differential.redis_group import RedisGroup
from tests.differential.servers import redis_server

pytestmark = pytest.mark.verify
_numbers = count()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[redis.Redis]:
    """A client of a Redis of this module."""
    folder: Path = tmp_path_factory.mktemp("redis")
    with redis_server(folder) as client:
        yield client


@played(15)
@given(steps=histories("publish", "publish", "publish", "attach", "ack", "ack", "nack", "leave", "claim"))
def test_deliveries_and_acks_match_redis_consumer_group(
    server: redis.Redis, client: plait.blocking.Client, steps: list[tuple[str, int]]
) -> None:
    name, rules = f"s{next(_numbers)}", Rules()
    other, ours = RedisGroup(server, name), PlaitQueue(client, name, rules)
    try:
        History(other, ours, rules).play(steps)
    finally:
        other.close()
        ours.close()
