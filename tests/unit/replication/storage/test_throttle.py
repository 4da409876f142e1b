"""The catch-up throttle holds over any interval and can change at run time."""

from __future__ import annotations

import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock

from plait.common.token_bucket import NS_PER_S
from replication.storage.throttle import RateLimiter, Throttle
from tests.unit.replication.runtime.actor_helpers import TrioClock

PIECES = st.lists(st.tuples(st.integers(0, 3_000_000), st.integers(0, 2 * NS_PER_S)), min_size=1, max_size=40)


@given(PIECES, st.integers(65_536, 10_000_000))
def test_no_interval_exceeds_the_rate_plus_one_chunk(pieces: list[tuple[int, int]], rate: int) -> None:
    pace = RateLimiter(lambda: rate)
    now_ns = 0
    sent: list[tuple[int, int]] = []
    for size_bytes, later_ns in pieces:
        now_ns += later_ns
        at_ns = pace.reserve(size_bytes, now_ns)
        assert at_ns >= now_ns
        assert not sent or at_ns >= sent[-1][0], "each behind the one before"
        sent.append((at_ns, size_bytes))
    for first in range(len(sent)):
        total = 0
        for at_ns, size_bytes in sent[first:]:
            assert total * NS_PER_S // rate <= at_ns - sent[first][0] + len(sent)
            total += size_bytes


def test_chunks_queue_and_idle_time_earns_no_credit() -> None:
    pace = RateLimiter(lambda: 1_000)
    assert [pace.reserve(500, 0), pace.reserve(500, 0), pace.reserve(500, 0)] == [0, NS_PER_S // 2, NS_PER_S]
    assert pace.wait_ns(NS_PER_S) == NS_PER_S // 2
    assert [pace.reserve(500, 10 * NS_PER_S), pace.reserve(500, 10 * NS_PER_S)] == [
        10 * NS_PER_S,
        21 * NS_PER_S // 2,
    ]


def test_short_chunk_refunds_unused_time() -> None:
    pace = RateLimiter(lambda: 1_000)
    pace.reserve(1_000, 0)
    pace.refund(900)
    assert pace.reserve(1, 0) == NS_PER_S // 10


def test_chunk_size_is_capped_at_one_second_of_rate() -> None:
    assert RateLimiter(lambda: 1_000).chunk_bytes(5_000) == 1_000
    assert RateLimiter(lambda: 10_000).chunk_bytes(5_000) == RateLimiter(lambda: None).chunk_bytes(5_000) == 5_000


def test_rate_change_applies_immediately() -> None:
    rates: list[int | None] = [1_000]
    pace = RateLimiter(lambda: rates[0])
    pace.reserve(1_000, 0)
    rates[0] = 10_000
    assert [pace.reserve(1_000, 0), pace.reserve(1_000, 0)] == [NS_PER_S, NS_PER_S + NS_PER_S // 10]
    rates[0] = None
    assert (pace.wait_ns(0), pace.reserve(1_000, 0)) == (0, 0)
    rates[0] = 1_000
    assert pace.reserve(1_000, 5) == 5


async def test_chunks_are_sent_in_order_and_deduplicated(autojump_clock: MockClock) -> None:
    clock = TrioClock()
    pacing = Throttle(clock)
    pacing.move_bytes_per_s = lambda: 1_000
    ends: list[tuple[int, int]] = []
    begin_ns = clock.monotonic_ns()

    async def send(group: int) -> None:
        assert await pacing.acquire((group, 9), 1_000)
        ends.append((group, (clock.monotonic_ns() - begin_ns) // NS_PER_S))

    async with trio.open_nursery() as nursery:
        for group in (1, 2, 3):
            nursery.start_soon(send, group)
            await trio.testing.wait_all_tasks_blocked()
        assert not await pacing.acquire((3, 9), 1_000)
    assert ends == [(1, 0), (2, 1), (3, 2)]
    assert pacing.sent_bytes == 3_000
