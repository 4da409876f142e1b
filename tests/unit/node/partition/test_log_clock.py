"""Log time follows the wall clock without jumping or going backwards."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from node.partition.log_clock import SLEW_PERCENT, LogClock

MS = 1_000_000
START = 1_700_000_000_000


def test_log_time_starts_at_wall_time() -> None:
    assert LogClock().log_time_ms(5, START, 0) == START


def test_log_time_starts_no_earlier_than_the_last_applied_entry() -> None:
    assert LogClock().log_time_ms(5, START, START + 70) == START + 70


def test_log_time_advances_with_the_monotonic_clock() -> None:
    clock = LogClock()
    clock.log_time_ms(0, START, 0)
    assert clock.log_time_ms(250 * MS, START + 250, 0) == START + 250


def test_forward_wall_clock_jump_is_slewed() -> None:
    clock = LogClock()
    clock.log_time_ms(0, START, 0)
    hour = 3_600_000
    assert clock.log_time_ms(1_000 * MS, START + 1_000 + hour, 0) == START + 1_000 + 10 * SLEW_PERCENT


def test_backward_wall_clock_jump_is_slewed() -> None:
    clock = LogClock()
    clock.log_time_ms(0, START, 0)
    hour = 3_600_000
    assert clock.log_time_ms(1_000 * MS, START + 1_000 - hour, 0) == START + 1_000 - 10 * SLEW_PERCENT


def test_small_drift_is_corrected_without_overshoot() -> None:
    clock = LogClock()
    clock.log_time_ms(0, START, 0)
    assert clock.log_time_ms(1_000 * MS, START + 1_007, 0) == START + 1_007
    assert clock.log_time_ms(2_000 * MS, START + 2_007, 0) == START + 2_007


def test_new_term_includes_time_without_a_leader() -> None:
    clock = LogClock()
    clock.log_time_ms(0, START, 0)
    clock.reset()
    assert clock.log_time_ms(1 * MS, START + 3_600_000, START) == START + 3_600_000


def test_log_time_converts_to_a_monotonic_deadline() -> None:
    clock = LogClock()
    clock.log_time_ms(10 * MS, START, 0)
    rings_ns = clock.monotonic_ns_at(START + 40)
    assert rings_ns == 50 * MS
    assert clock.log_time_ms(rings_ns, START + 40, 0) == START + 40
    assert clock.monotonic_ns_at(START) == rings_ns  # reached: now


@given(st.lists(st.tuples(st.integers(0, 10_000), st.integers(-(10**9), 10**9), st.integers(0, 100)), min_size=1))
def test_log_time_is_monotonic_with_bounded_slew(steps: list[tuple[int, int, int]]) -> None:
    clock = LogClock()
    monotonic_ms, last = 0, clock.log_time_ms(0, START, 0)
    for elapsed_ms, wall_error_ms, applied in steps:
        monotonic_ms += elapsed_ms
        floor_ms = last if applied else 0
        stamp = clock.log_time_ms(monotonic_ms * MS, START + wall_error_ms, floor_ms)
        slew_ms = elapsed_ms * SLEW_PERCENT / 100 + 1
        assert last <= stamp
        assert elapsed_ms - slew_ms <= stamp - last <= elapsed_ms + slew_ms
        last = stamp
