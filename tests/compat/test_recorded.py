"""The comparisons accept additions and detect breaking changes."""

from __future__ import annotations

import pytest

from tests.compat.recorded import ANY, accepts_old_calls, differences, keeps_field_order, missing
from tests.compat.surface import parameters


@pytest.mark.parametrize(
    ("function", "compatible"),
    [
        (lambda a, b=1, new=0, *, newer=0, c=2: None, True),
        (lambda a=0, b=1, *, c=2: None, True),
        (lambda a, new=0, b=1, *, c=2: None, False),
        (lambda a, b=1, *, c=2, new: None, False),
        (lambda renamed, b=1, *, c=2: None, False),
        (lambda a, b=1, *, c=3: None, False),
        (lambda a, b=1: None, False),
    ],
)
def test_signature_changes(function, compatible):
    assert accepts_old_calls(parameters(lambda a, b=1, *, c=2: None), parameters(function)) == compatible


def test_field_order_changes():
    assert keeps_field_order(["a", "b"], ["renamed", "b", "new"])
    assert not any(keeps_field_order(["a", "b"], new) for new in (["b", "a"], ["a"], ["a", "new", "b"]))


def test_output_changes():
    old = {"rows": [{"a": 1, "b": ANY}]}
    assert list(differences(old, {"rows": [{"a": 1, "b": 5, "new": 0}]})) == []
    assert list(differences(old, {"rows": [{"a": 2}]})) == ["/rows/0/a was 1, is 2", "/rows/0/b is missing"]
    assert list(differences(old, {"rows": []}))
    assert missing({"x": ["a"], "y": []}, {"x": ["b"]}) == ["y", "x: a"]
