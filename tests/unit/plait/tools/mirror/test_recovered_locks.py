"""After a recovery, either a partition or the catalogue may have missed a mirror's latest step."""

import pytest

from node.recovery.repair import align_mirror
from node.state.machine import PartitionState
from node.state.mirror import NOT_MIRRORED, MirrorState


@pytest.mark.parametrize(
    ("in_partition", "in_catalogue", "expected"),
    [
        pytest.param(MirrorState(5, is_locked=True), None, MirrorState(5), id="the catalogue lost the mirror"),
        pytest.param(MirrorState(7, is_locked=True), 5, MirrorState(5, is_locked=True), id="it lost a restart"),
        pytest.param(
            MirrorState(5, is_finished=True), 5, MirrorState(5, is_finished=True), id="it lost the finish"
        ),
        pytest.param(NOT_MIRRORED, 5, MirrorState(5, is_locked=True), id="the partition lost the claim"),
    ],
)
def test_partition_is_locked_only_by_a_mirror_that_can_finish(in_partition, in_catalogue, expected):
    state = PartitionState(False)
    state.mirror = in_partition
    align_mirror(state, in_catalogue)
    assert state.mirror == expected
