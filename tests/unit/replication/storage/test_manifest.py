"""The manifest and the checks before recovery."""

from __future__ import annotations

from random import Random

import pytest
import trio

from replication.storage.store import StorageFailed, Store
from tests.sampling import sampled
from tests.sim.disk import SimDisk
from tests.sim.environment import sim_environment
from tests.sim.faults import Fault, FaultKind, PlannedFaults
from tests.unit.replication.storage.damage_helpers import flushed
from tests.unit.replication.storage.world import TINY, append, batch, fill_file, killed, new_disk, opened

pytestmark = pytest.mark.usefixtures("autojump_clock")


async def refusal(disk: SimDisk) -> str:
    async with trio.open_nursery() as nursery:
        with pytest.raises(StorageFailed) as caught:
            await Store.open(sim_environment(nursery, 1, disk).environment, TINY)
    return str(caught.value)


def contents(disk: SimDisk) -> dict[str, bytes]:
    return {name: disk.content(name) for name in disk.names()}


def newest(disk: SimDisk, suffix: str) -> str:
    return max(name for name in disk.names() if name.endswith(suffix))


@pytest.mark.parametrize("module", ["wal_format", "file_frame", "manifest"])
async def test_newer_format_is_refused_untouched(module: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(f"replication.storage.{module}.FORMAT_VERSION", 3)
        disk = await flushed()
    before = contents(disk)
    assert "storage format 3" in await refusal(disk)
    assert contents(disk) == before


@pytest.mark.parametrize("suffix", sampled([".wal", ".seg", ".snap", "manifest"], quick=[".wal", "manifest"]))
async def test_bit_flip_in_the_version_is_not_a_newer_format(suffix: str) -> None:
    disk = await flushed()
    disk.flip(newest(disk, suffix), 8, 1)
    async with opened(disk) as store:
        assert store.log(1).damage is None


@pytest.mark.parametrize("stop", ["clean", "kill"])
async def test_zeroed_end_of_the_wal_is_not_a_torn_write(stop: str) -> None:
    disk = new_disk()
    async with opened(disk) as store:
        log = store.create(1)
        await append(log, [batch(1)])
        await append(log, [batch(2)])
        if stop == "clean":
            await store.close()
        else:
            await trio.sleep(2)
    disk = killed(disk)
    name = newest(disk, ".wal")
    position = disk.content(name).index(bytes(batch(2).payload))
    disk.spoil(name, position, bytes(len(disk.content(name)) - position))
    assert f"{name} ends at block" in await refusal(disk)


async def test_wal_file_is_listed_before_its_first_acknowledgement() -> None:
    disk = new_disk()
    copies: list[SimDisk] = []
    async with opened(disk) as store:
        log = store.create(1)
        await append(log, [batch(1, 40_000)])
        log.append([batch(2, 40_000)], None, lambda _: copies.append(disk.copy(Random(0))))
        await trio.sleep(1)
    copies[0].unlink("wal/000000000002.wal")
    assert "wal/000000000002.wal is missing" in await refusal(copies[0])


async def test_deleting_manifest_and_incarnation_file_accepts_a_lost_wal_file() -> None:
    disk = await flushed()
    for name in (newest(disk, ".wal"), "manifest"):
        disk.unlink(name)
        assert "wal is missing" in await refusal(disk)
    disk.unlink("life")
    async with opened(disk) as store:
        assert await store.log(1).load_snapshot() == (20, 1, b"the state of group 1")


async def test_manifest_is_ignored_after_a_version_without_one_has_run() -> None:
    disk = await flushed()
    outdated, snapshot = disk.content("manifest"), newest(disk, ".snap")
    async with opened(disk) as store:
        for _ in range(20):
            await fill_file(store, store.log(1))
    disk = killed(disk)
    assert snapshot not in disk.names()
    disk.spoil("manifest", 0, outdated)
    async with opened(disk) as store:
        assert store.log(1).damage is None


async def test_segments_are_deleted_when_the_disk_is_too_full_for_the_manifest() -> None:
    disk = await flushed()
    async with opened(disk) as store:
        for group in store.groups():
            store.delete(group, lambda _: None)
        await append(store.create(3), [batch(1)])
        disk.faults = PlannedFaults([Fault(disk.operations, FaultKind.NO_SPACE, name="manifest")])
        await store.clean()
        assert disk.struck
    async with opened(disk := killed(disk)):
        assert disk.list("segments") == []
