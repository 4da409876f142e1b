"""Large containers are freed in chunks."""

from __future__ import annotations

from collections import deque

from node.structures.incremental_free import CHUNK_INTS, Garbage, free_chunk


def test_containers_are_freed_in_bounded_chunks() -> None:
    flat = list(range(3 * CHUNK_INTS))
    blocks = [list(range(500)) for _ in range(100)]
    groups = {"small": deque([1]), "large": deque(range(CHUNK_INTS))}
    remains: list[Garbage] = [flat, blocks, groups, [], {}]
    steps = 0
    while remains:
        before = len(flat)
        free_chunk(remains)
        assert before - len(flat) <= CHUNK_INTS
        steps += 1
    assert 4 < steps < 20
    assert not flat
    assert not blocks
    assert not groups
