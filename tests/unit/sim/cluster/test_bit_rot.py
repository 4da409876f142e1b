"""Recovery detects the WAL corruption that the simulator injects."""

from __future__ import annotations

from random import Random

from trio.testing import MockClock

from tests.sim.cluster.bit_rot import rot_in_log, vouched_blocks
from tests.sim.disk import SimDisk
from tests.unit.replication.storage.world import append, batches, killed, kind, new_disk, opened

ENTRIES = 20
"""More than one file of the log holds."""
TRIES = 40


async def written() -> SimDisk:
    """The disk of a process that was killed while it wrote."""
    disk = new_disk()
    async with opened(disk, run=True) as store:
        log = store.create(1)
        for index in range(1, ENTRIES + 1):
            await append(log, batches(index, index))
    return killed(disk)


async def kind_found(disk: SimDisk) -> str:
    async with opened(disk, run=False) as store:
        return kind(store.log(1))


async def test_last_blocks_are_never_corrupted(autojump_clock: MockClock) -> None:
    sequence = [block.header.seq for block in vouched_blocks(await written())]
    assert sequence == list(range(sequence[0], ENTRIES - 1)), (
        "the last is vouched for by none, the one before by it"
    )
    assert len(sequence) > 1
    assert vouched_blocks(new_disk()) == []
    assert rot_in_log(new_disk(), Random(1)) == ""


async def test_recovery_detects_each_corrupted_block(autojump_clock: MockClock) -> None:
    disk = await written()
    for block in vouched_blocks(disk):
        bad = killed(disk)
        bad.spoil(block.name, block.header.position, b"?" * block.used_bytes)
        assert await kind_found(bad) != "none", f"block {block.header.seq}"


async def test_injected_bit_rot_is_always_detected(autojump_clock: MockClock) -> None:
    disk = await written()
    kinds = set()
    for seed in range(TRIES):
        bad = killed(disk)
        what = rot_in_log(bad, Random(seed))
        kinds.add(await kind_found(bad))
        assert "none" not in kinds, what
    assert kinds == {"repairable", "lost"}
