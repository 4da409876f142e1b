"""Splits the cases of a slow parametrized test between scripts/test and scripts/verify."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from itertools import product

import pytest


def sampled(cases: Collection[object], quick: Iterable[object]) -> list[object]:
    """Parameters for all `cases`, with the `verify` marker on those that are not in `quick`."""
    quick = list(quick)
    assert all(case in cases for case in quick), f"the sample {quick} names a case that does not exist"
    return [case if case in quick else pytest.param(case, marks=pytest.mark.verify) for case in cases]


def sampled_grid(**values: Sequence[object]) -> pytest.MarkDecorator:
    """Parametrize a test with all combinations. scripts/test runs the fewest in which every value occurs."""
    columns = values.values()
    quick = [tuple(column[row % len(column)] for column in columns) for row in range(max(map(len, columns)))]
    cases = [pytest.param(*case, marks=[] if case in quick else pytest.mark.verify) for case in product(*columns)]
    return pytest.mark.parametrize(tuple(values), cases)
