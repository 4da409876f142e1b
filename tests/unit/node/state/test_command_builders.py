"""A command is the same list whether its arguments are given by position or by keyword."""

from __future__ import annotations

import pytest

from node.state.commands import leases, retention, usage


def test_keywords_take_their_positions() -> None:
    assert retention.compact(b"", lift_limit=True) == [55, b"", True]
    assert usage.unused(limit_ms=2, served_ms=1) == usage.unused(1, 2)


def test_skipped_argument_gets_its_default_and_later_ones_are_left_out() -> None:
    required = leases.lease("s", "c", 1, [])
    assert leases.lease("s", "c", 1, [], large=True) == [*required, False, True]
    assert leases.lease("s", "c", 1, [], whole_groups=True) == [*required, True]


def test_unknown_keyword_is_refused() -> None:
    with pytest.raises(TypeError, match="unexpected arguments: lift"):
        retention.compact(b"", lift=True)  # type: ignore[call-arg]
