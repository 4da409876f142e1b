"""When the replicas of a chaos run count as spread."""

import pytest

from tests.chaos.spread import misplaced_partitions, uneven_zones

RACKS = {1: "zone-a", 2: "zone-b", 3: "zone-c", 4: "zone-a"}


def test_one_replica_per_zone_is_accepted():
    assert not list(misplaced_partitions({"jobs/0": [2, 3, 4]}, RACKS))


@pytest.mark.parametrize("nodes", [[], [1, 2], [1, 2, 4], [1, 2, 3, 4], [2, 3, 10]])
def test_any_other_placement_is_reported(nodes):
    assert list(misplaced_partitions({"jobs/0": nodes}, RACKS))


def test_zones_may_have_different_numbers_of_hosts():
    assert not list(uneven_zones({"zone-a": [3, 3, 2, 2], "zone-b": [4, 3, 3]}))


@pytest.mark.parametrize("counts", [[9, 0, 0], [4, 3, 2], [3, 3, 2]])
def test_uneven_hosts_and_zones_are_reported(counts):
    assert list(uneven_zones({"zone-a": [3, 3, 3], "zone-b": counts}))
