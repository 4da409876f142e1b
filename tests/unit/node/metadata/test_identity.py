"""The node identity file survives crashes and corruption, and never rolls back."""

from __future__ import annotations

from random import Random

import cbor2
import pytest
from msgspec.structs import replace

from node.metadata.identity import COPY_BYTES, FILES, NodeIdentity, read_identity, write_identity
from plait.wire.errors import StorageDamaged
from replication.peers.incarnations import HISTORY_KEPT_MAX, Incarnation
from replication.runtime.crc import crc32c
from tests.sim.crash import Survival
from tests.sim.disk import CrashHere, SimDisk
from tests.sim.faults import Fault, FaultKind, OperationKind, PlannedFaults

FIRST = NodeIdentity(2, 12345, 1)
FOUNDED = replace(FIRST, starts=2, founders={1: 11, 2: 12345, 3: 33}, start_nonces={1: 7, 2: 8}).with_contact(
    3, Incarnation(5, 9)
)


def test_empty_disk_has_no_identity() -> None:
    assert read_identity(SimDisk(Random(1))) is None


@pytest.mark.parametrize("identity", [FIRST, FOUNDED])
@pytest.mark.parametrize("survival", list(Survival))
def test_identity_survives_any_crash(identity: NodeIdentity, survival: Survival) -> None:
    disk = SimDisk(Random(1))
    write_identity(disk, FIRST)
    write_identity(disk, identity)
    assert read_identity(disk.crash(survival, Random(2))) == identity


@pytest.mark.parametrize("failing", range(len(FILES)))
@pytest.mark.parametrize("seed", range(4))
def test_copy_whose_folder_sync_failed_is_created_again(failing: int, seed: int) -> None:
    sound, operations = SimDisk(Random(seed)), []
    sound.before = operations.append
    write_identity(sound, FIRST)
    syncs = [each.number for each in operations if each.kind is OperationKind.SYNC_FOLDER]
    fault = Fault(syncs[failing], FaultKind.IO_ERROR, only=OperationKind.SYNC_FOLDER)
    disk = SimDisk(Random(seed), faults=PlannedFaults([fault]))
    with pytest.raises(OSError, match="folder sync failed"):
        write_identity(disk, FIRST)
    write_identity(disk, FIRST)
    assert set(FILES) <= set(disk.crash(Survival.NOTHING, Random(0)).list(""))


@pytest.mark.parametrize("name", FILES)
def test_one_corrupt_copy_is_tolerated(name: str) -> None:
    disk = SimDisk(Random(1))
    write_identity(disk, FOUNDED)
    disk.flip(name, 3)
    assert read_identity(disk) == FOUNDED


@pytest.mark.parametrize("name", FILES)
def test_crash_during_write_preserves_the_only_good_copy(name: str) -> None:
    for argument in range(0, COPY_BYTES, 997):
        disk = SimDisk(Random(1))
        write_identity(disk, FIRST)
        disk.flip(name, 3)
        disk.faults = PlannedFaults(
            [Fault(disk.operations, FaultKind.CRASH_DURING, argument, only=OperationKind.WRITE)]
        )
        with pytest.raises(CrashHere):
            write_identity(disk, FOUNDED)
        assert read_identity(disk.crash(Survival.KILLED, Random(2))) in (FIRST, FOUNDED)


def test_identity_can_be_updated_on_a_full_disk() -> None:
    disk = SimDisk(Random(1))
    write_identity(disk, FIRST)
    disk.capacity_bytes = 0
    write_identity(disk, FOUNDED)
    assert read_identity(disk) == FOUNDED


def test_identity_can_grow_and_shrink() -> None:
    many = replace(FOUNDED, founders={node: 1 << 60 | node for node in range(1, 2_000)})
    disk = SimDisk(Random(1))
    for identity in (FIRST, many, FOUNDED):
        write_identity(disk, identity)
        assert read_identity(disk) == identity


def test_two_corrupt_copies_raise_storage_damaged() -> None:
    disk = SimDisk(Random(1))
    write_identity(disk, FOUNDED)
    for name in FILES:
        disk.flip(name, 3)
    with pytest.raises(StorageDamaged):
        read_identity(disk)


def test_newer_copy_wins() -> None:
    disk = SimDisk(Random(1))
    write_identity(disk, FIRST)
    old = disk.content(FILES[0])
    write_identity(disk, FOUNDED)
    disk.unlink(FILES[0])
    disk.create(FILES[0]).pwrite([old], 0)
    assert read_identity(disk) == FOUNDED


def test_cluster_id_depends_only_on_the_bootstrap_disks() -> None:
    mine = FOUNDED.cluster_id
    assert replace(FOUNDED, node_id=3, disk=33, founders={3: 33, 1: 11, 2: 12345}).cluster_id == mine
    assert replace(FOUNDED, founders={1: 11, 2: 12345, 3: 34}).cluster_id != mine


def test_a_file_of_the_first_format_is_read() -> None:
    disk = SimDisk(Random(1))
    body = cbor2.dumps([1, 2, 12345, 4, [[1, 11], [2, 12345]]])
    disk.create(FILES[0]).pwrite([body + crc32c(body).to_bytes(4, "big")], 0)
    assert read_identity(disk) == NodeIdentity(2, 12345, 4, {1: 11, 2: 12345})


def test_history_keeps_recent_starts_and_starts_with_peer_contact() -> None:
    identity = FIRST
    for mark in range(1, 3 * HISTORY_KEPT_MAX):
        identity = identity.started(mark)
        if mark == 5:
            identity = identity.with_contact(3, Incarnation(1, 1))
    latest = identity.starts
    assert sorted(identity.start_nonces) == [6, *range(latest - HISTORY_KEPT_MAX + 1, latest + 1)]
    assert identity.start_nonces[6] == 5


@pytest.mark.parametrize(
    ("known", "told", "kept"),
    [
        (Incarnation(5, 9), Incarnation(6, 2), Incarnation(6, 2)),
        (Incarnation(5, 9), Incarnation(4, 3), Incarnation(5, 9)),
        (Incarnation(5, 9), Incarnation(5, 3), Incarnation(5, 9)),
        (Incarnation(5), Incarnation(5, 3), Incarnation(5, 3)),
    ],
)
def test_older_incarnation_does_not_replace_a_newer_one(
    known: Incarnation, told: Incarnation, kept: Incarnation
) -> None:
    identity = FIRST.with_contact(3, known).with_contact(3, told)
    assert identity.contacts[3].incarnation == kept
