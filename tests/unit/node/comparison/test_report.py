"""What the status says about a mismatch."""

from cluster.model.comparison_commands import RecordMismatch
from node.comparison.report import describe_comparisons
from node.comparison.results import KeptCopy
from tests.unit.cluster.placement.world import World


def test_copy_on_a_shard_is_named_by_its_host_and_folder():
    world = World(2, 2, 2)
    _, shard = world.nodes_of(2)
    world.apply(RecordMismatch(1, 9, [1, 2], [[1], [shard]], 1, [shard], [1], 0, 0))

    (mismatch,) = describe_comparisons(world.catalogue, 0).mismatches

    assert mismatch.copies == [KeptCopy(1, "diverged/group-1-*"), KeptCopy(2, "shards/1/diverged/group-1-*")]
