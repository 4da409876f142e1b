"""Token buckets, in integer arithmetic."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from plait.common.token_bucket import NS_PER_S, TokenBucket

RATES = st.integers(1, 10**10)


@given(RATES, st.lists(st.tuples(st.integers(0, NS_PER_S), st.integers(1, 10**7)), max_size=30))
def test_throughput_is_bounded_by_rate_plus_burst_plus_one_publish(rate, arrivals):
    bucket = TokenBucket(rate, 0)
    now_ns = taken = largest = 0
    for pause_ns, size in arrivals:
        now_ns += pause_ns
        if bucket.wait_ns(now_ns) == 0:
            bucket.take(size, now_ns)
            taken += size
            largest = max(largest, size)
    assert taken * NS_PER_S <= rate * now_ns + rate * NS_PER_S + largest * NS_PER_S


@given(RATES, st.integers(1, 10**9))
def test_tokens_are_available_exactly_after_the_wait(rate, size):
    bucket = TokenBucket(rate, 0)
    bucket.take(size, 0)
    wait_ns = bucket.wait_ns(0)
    if wait_ns > 0:
        assert bucket.wait_ns(wait_ns - 1) > 0
    assert bucket.wait_ns(wait_ns) == 0


@given(RATES, st.integers(1, 10**9))
def test_debt_clears_at_the_predicted_time(rate, size):
    bucket = TokenBucket(rate, 0)
    debt_ns = bucket.take(size, 0)
    assert bucket.wait_ns(debt_ns + 1) == 0
    assert (debt_ns > 0) == (size > rate)


def test_unused_rate_is_saved_for_a_second_only():
    bucket = TokenBucket(100, 0)
    bucket.wait_ns(3600 * NS_PER_S)
    assert bucket.take(101, 3600 * NS_PER_S) == NS_PER_S // 100


def test_no_tokens_accrue_without_elapsed_time():
    bucket = TokenBucket(1, 5)
    bucket.take(2, 5)
    assert bucket.wait_ns(5) == bucket.wait_ns(4) > 0
