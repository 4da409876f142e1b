"""What is not used any more is forgotten in pieces, however much it is."""

from __future__ import annotations

from collections import deque

from node.structures.incremental_free import DISCARD_NUMBERS, Remains, discard


def test_everything_goes_and_never_too_much_at_a_time() -> None:
    flat = list(range(3 * DISCARD_NUMBERS))
    blocks = [list(range(500)) for _ in range(100)]
    groups = {"small": deque([1]), "large": deque(range(DISCARD_NUMBERS))}
    remains: list[Remains] = [flat, blocks, groups, [], {}]
    steps = 0
    while remains:
        before = len(flat)
        discard(remains)
        assert before - len(flat) <= DISCARD_NUMBERS
        steps += 1
    assert 4 < steps < 20
    assert not flat
    assert not blocks
    assert not groups
