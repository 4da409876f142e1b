"""Drain rate estimates, in integer arithmetic."""

from __future__ import annotations

from cluster.admission.rates import DRAIN_WARMUP_NS, DrainMeter
from plait.common.token_bucket import NS_PER_S


def test_drain_meter_has_no_estimate_without_samples():
    meter = DrainMeter()
    assert meter.estimate_ns(1_000, 0) == 0
    meter.admitted(0)
    meter.drained(10, DRAIN_WARMUP_NS - 1, busy=False)
    assert meter.estimate_ns(1_000, 10**9) == 0


def test_a_drain_meter_measures_while_there_is_something_to_drain():
    meter = DrainMeter()
    meter.admitted(0)
    meter.drained(1_000, NS_PER_S, busy=False)
    meter.admitted(100 * NS_PER_S)  # the pause does not count
    meter.admitted(100 * NS_PER_S + 1)
    assert meter.estimate_ns(500, 100 * NS_PER_S) == NS_PER_S // 2


def test_a_stall_that_goes_on_makes_the_estimate_longer():
    meter = DrainMeter()
    meter.admitted(0)
    meter.drained(1_000, NS_PER_S, busy=True)
    assert meter.estimate_ns(1_000, 10 * NS_PER_S) == 10 * NS_PER_S


def test_old_samples_weigh_less():
    meter = DrainMeter()
    meter.admitted(0)
    for second in range(1, 20):
        meter.drained(1_000_000 if second < 10 else 1_000, second * NS_PER_S, busy=True)
    assert meter.estimate_ns(1_000, 19 * NS_PER_S) > NS_PER_S // 10
