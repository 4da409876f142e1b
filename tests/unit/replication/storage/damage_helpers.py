"""What test_damage.py shares with other tests."""

from __future__ import annotations

import trio

from tests.sim.disk import SimDisk
from tests.unit.replication.storage.world import (
    Source,
    append,
    batches,
    fill_file,
    killed,
    new_disk,
    opened,
)

SEALED_S = 1


def place_of(disk: SimDisk, content: bytes, folder: str) -> tuple[str, int]:
    """Where something stands on the disk."""
    for name in disk.names():
        if name.startswith(folder) and content in disk.content(name):
            return name, disk.content(name).index(content)
    raise AssertionError(f"{content!r} is not in {folder}")


def rot(disk: SimDisk, content: bytes, folder: str) -> None:
    name, position = place_of(disk, content, folder)
    disk.flip(name, position + 1)


async def flushed() -> SimDisk:
    """Group 1 with a snapshot and a segment, group 2 with some entries in the same file."""
    disk, source = new_disk(), Source()
    async with opened(disk) as store:
        log, other = store.create(1), store.create(2)
        log.attach(source)
        await append(other, batches(1, 5, 77))
        await append(log, batches(1, 30, 300))
        source.index, source.live, source.state = 20, [(0, 10_000)], b"the state of group 1"
        await fill_file(store, log)
        await trio.sleep(SEALED_S)
    return killed(disk)
