"""Which changes of the lock file show a copy of a running node's directory."""

from __future__ import annotations

from random import Random

import pytest

from node.metadata.identity import NodeIdentity, read_identity, write_identity
from node.metadata.live_copy import is_live_copy
from replication.runtime.environment import FileStamp
from tests.sim.disk import SimDisk

RUNNING = NodeIdentity(1, disk=5, starts=1, running_on=FileStamp(inode=7, born_ns=100, changed_ns=100))


@pytest.mark.parametrize(
    ("lock", "is_copy"),
    [
        pytest.param(FileStamp(7, 100, 100), False, id="reboot"),
        pytest.param(FileStamp(8, 100, 100), False, id="files renumbered by a mount"),
        pytest.param(FileStamp(7, 100, 200), False, id="new owner"),
        pytest.param(FileStamp(7, 0, 200), False, id="new owner, and no birth times any more"),
        pytest.param(FileStamp(8, 200, 200), True, id="copy"),
        pytest.param(FileStamp(7, 200, 200), True, id="copy that reuses the inode"),
        pytest.param(FileStamp(8, 100, 200), True, id="clone that keeps the birth time"),
    ],
)
def test_only_another_file_shows_a_copy(lock: FileStamp, is_copy: bool) -> None:
    assert is_live_copy(RUNNING, lock) == is_copy
    assert not is_live_copy(NodeIdentity(1, disk=5, starts=1), lock), "the node had stopped cleanly"


def test_identity_keeps_its_stamp() -> None:
    disk = SimDisk(Random(1))
    write_identity(disk, RUNNING)
    assert read_identity(disk) == RUNNING
