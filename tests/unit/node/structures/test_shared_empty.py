"""Empty containers share their storage, so a change to one must not show in another."""

from __future__ import annotations

from copy import deepcopy

import pytest

from node.structures.incremental_free import free_chunk
from node.structures.packed_ranges import PackedRanges
from node.structures.ranges import RangeSet
from node.structures.run_map import RunMap
from node.structures.sorted_ints import SortedInts
from replication.runtime.empty_deque import EMPTY_DEQUE


def test_filling_and_freeing_containers_leaves_other_empty_ones_intact() -> None:
    for _ in range(2):
        runs, ranges, packed, numbers = RunMap[str](), RangeSet(), PackedRanges(), SortedInts()
        assert (list(runs), runs.get(3), list(ranges), 3 in ranges) == ([], None, [], False)
        assert (list(packed), 3 in packed, numbers.first) == ([], False, None)
        frozen = runs.freeze()
        runs.assign(2, 4, "a")
        ranges.add(2, 4)
        packed.add(2, 4)
        numbers.add(3)
        assert (list(runs), list(ranges), list(packed), numbers.first) == ([(2, 4, "a")], [(2, 4)], [(2, 4)], 3)
        assert frozen.count == 0
        runs.assign(2, 4, None)
        ranges.remove(2, 4)
        free_chunk([*runs.take_garbage(), *ranges.take_garbage(), *SortedInts().take_garbage()])


def test_the_empty_deque_refuses_items_and_is_not_copied() -> None:
    with pytest.raises(TypeError, match="shared"):
        EMPTY_DEQUE.append(1)
    assert deepcopy(EMPTY_DEQUE) is EMPTY_DEQUE
