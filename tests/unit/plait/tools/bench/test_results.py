"""Aggregation of benchmark results."""

from __future__ import annotations

import pytest

from plait.cli.commands.bench.run import select_parts
from plait.tools.bench.cluster.clients import combined_rate, rate_between
from plait.tools.bench.cluster.plan import JobResult, ProgressSample
from plait.tools.bench.harness.results import Measurement


def test_only_option_selects_benchmark_parts() -> None:
    parts = ("one", "two", "three")
    assert select_parts(None, parts) == ["one", "two", "three"]
    assert select_parts(["three,one"], parts) == ["three", "one"]
    assert select_parts(["three", "one"], parts) == ["three", "one"]
    assert select_parts(["four"], parts) == "--only: four cannot be measured; choose from one, two, three"
    assert select_parts([""], parts) == "--only: an empty list cannot be measured; choose from one, two, three"


def test_combined_duration_spans_first_start_to_last_end() -> None:
    assert combined_rate([JobResult(100, 10.0, 11.0), JobResult(300, 10.5, 12.0)]) == 200


def test_rate_is_interpolated_between_samples() -> None:
    ticks = [
        ProgressSample(0, 10.0),
        ProgressSample(100, 11.0),
        ProgressSample(100, 12.0),
        ProgressSample(400, 13.0),
    ]
    assert rate_between(ticks, 10.0, 13.0) == pytest.approx(400 / 3)
    assert rate_between(ticks, 10.5, 11.5) == pytest.approx(50)
    assert rate_between(ticks, 11.0, 12.0) == 0
    assert rate_between(ticks, 12.5, 13.0) == pytest.approx(300)


def test_no_progress_is_assumed_after_the_last_sample() -> None:
    ticks = [ProgressSample(100, 11.0), ProgressSample(200, 12.0)]
    assert rate_between(ticks, 11.0, 21.0) == pytest.approx(10)
    assert rate_between([], 0.0, 1.0) == 0


@pytest.mark.parametrize(
    ("measured", "target", "at_most", "ratio", "reached"),
    [
        (4, 2, False, 2, True),
        (4, 2, True, 0.5, False),
        (4, None, False, None, None),
        (0, 2, False, None, None),
        (0, 0, True, None, True),
        (1, 0, True, None, False),
    ],
)
def test_a_result_is_compared_with_its_target(measured, target, at_most, ratio, reached) -> None:
    result = Measurement(what="rate", measured=measured, unit="1/s", target=target, at_most=at_most)
    assert (result.ratio, result.reached) == (ratio, reached)
