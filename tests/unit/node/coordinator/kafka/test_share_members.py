from collections import Counter

import pytest

from node.coordinator.kafka.share_members import Place


@pytest.mark.parametrize("count", [1, 8, 9, 20, 33, 1_000])
@pytest.mark.parametrize("members", [1, 2, 3, 7, 40, 1_500])
def test_every_partition_has_two_members(count, members):
    assignments = [Place("t", rank, members).partitions(count) for rank in range(members)]
    readers = Counter(number for each in assignments for number in set(each))
    assert sorted(readers) == list(range(count))
    assert min(readers.values()) >= min(2, members)
    assert max(map(len, assignments)) <= max(8, 2 * count / members + 1)
