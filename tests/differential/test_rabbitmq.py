"""Compares Plait queues with RabbitMQ. Intended differences are in docs/reference/rabbitmq-and-redis.md."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import count
from pathlib import Path

import pika
import pytest
from hypothesis import given

import plait.blocking
from tests.differential.histories import History, Rules, histories, played
from tests.differential.plait_queue import PlaitQueue
from tests.differential.rabbitmq_queue import RabbitQueue
from tests.differential.servers import rabbitmq_server

USUAL = ("publish", "publish", "publish", "attach", "ack", "ack", "nack", "reject", "leave")
"""Operations in a history. Repeated entries are chosen more often."""

pytestmark = pytest.mark.verify
_numbers = count()


@pytest.fixture(scope="module")
def rabbitmq(tmp_path_factory: pytest.TempPathFactory) -> Iterator[pika.BlockingConnection]:
    """A connection to a RabbitMQ of this module."""
    folder: Path = tmp_path_factory.mktemp("rabbitmq")
    with rabbitmq_server(folder) as connection:
        yield connection


class Pair:
    """Plays histories to a queue of each."""

    def __init__(self, rabbitmq: pika.BlockingConnection, client: plait.blocking.Client) -> None:
        self._rabbitmq = rabbitmq
        self._client = client

    def play(
        self, steps: Sequence[tuple[str, int]], rules: Rules | None = None, late_expiry: bool = False
    ) -> None:
        name, rules = f"q{next(_numbers)}", rules or Rules()
        other = RabbitQueue(self._rabbitmq, name, rules)
        ours = PlaitQueue(self._client, name, rules)
        try:
            History(other, ours, rules, late_expiry=late_expiry).play(steps)
        finally:
            other.close()
            ours.close()


@pytest.fixture
def pair(rabbitmq: pika.BlockingConnection, client: plait.blocking.Client) -> Pair:
    """Both."""
    return Pair(rabbitmq, client)


@played(15)
@given(steps=histories(*USUAL))
def test_delivery_requeue_and_reject_match_rabbitmq(pair: Pair, steps: list[tuple[str, int]]) -> None:
    pair.play(steps)


@played(15)
@given(steps=histories(*USUAL))
def test_priority_order_matches_rabbitmq(pair: Pair, steps: list[tuple[str, int]]) -> None:
    pair.play(steps, Rules(priorities=True))


@played(10)
@given(steps=histories(*USUAL, "publish expired"))
def test_ttl_dead_lettering_matches_rabbitmq(pair: Pair, steps: list[tuple[str, int]]) -> None:
    pair.play(steps, late_expiry=True)


@played(10)
@given(steps=histories(*USUAL, "publish later", "publish later"))
def test_delayed_delivery_order_matches_rabbitmq(pair: Pair, steps: list[tuple[str, int]]) -> None:
    pair.play(steps)


@played(10)
@given(steps=histories(*USUAL, "publish", "publish"))
def test_overflow_matches_rabbitmq(pair: Pair, steps: list[tuple[str, int]]) -> None:
    pair.play(steps, Rules(max_length=3))


@played(10)
@given(steps=histories(*USUAL, "nack", "nack"))
def test_delivery_limit_matches_rabbitmq(pair: Pair, steps: list[tuple[str, int]]) -> None:
    pair.play(steps, Rules(max_deliveries=3))


@played(15)
@given(steps=histories(*USUAL, "ack up to", "nack up to", "reject up to", "purge"))
def test_cumulative_settle_and_purge_match_rabbitmq(pair: Pair, steps: list[tuple[str, int]]) -> None:
    pair.play(steps)


@played(10)
@given(steps=histories(*USUAL, "attach", "leave"))
def test_single_active_consumer_matches_rabbitmq(pair: Pair, steps: list[tuple[str, int]]) -> None:
    pair.play(steps, Rules(one_at_a_time=True))


@played(10)
@given(steps=histories(*USUAL, "attach"))
def test_consumer_priority_matches_rabbitmq(pair: Pair, steps: list[tuple[str, int]]) -> None:
    pair.play(steps, Rules(consumer_priorities=True))
