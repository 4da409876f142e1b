"""After a restart, the small snapshots of one file are read together."""

from __future__ import annotations

import pytest

from plait.wire.errors import StorageDamaged
from replication.storage import snapshots
from replication.storage.wal_format import HardState
from tests.unit.replication.storage.world import Source, append, batches, killed, new_disk, opened


async def test_one_read_fetches_all_states_and_a_corrupt_one_affects_only_its_group(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshots, "AHEAD_CHUNK_BYTES", 25)
    disk, states = new_disk(), {group: b"state of %d" % group for group in range(1, 7)}
    async with opened(disk) as store:
        for group, state in states.items():
            log, source = store.create(group), Source()
            log.attach(source)
            await append(log, batches(1, 1), HardState(1, 0))
            source.index, source.state = 1, state
        await log.snapshot_now()
    disk = killed(disk)
    (name,) = (name for name in disk.names() if name.endswith(".snap"))
    async with opened(disk, run=False) as store:
        disk.flip(name, disk.content(name).index(states.pop(4)))
        assert await store.log(2).load_snapshot() == (1, 1, states.pop(2))
        with pytest.raises(StorageDamaged):
            await store.log(4).load_snapshot()
        disk.make_unreadable(name, 0, len(disk.content(name)) - 1)
        assert {group: await store.log(group).load_snapshot() for group in states} == {
            group: (1, 1, state) for group, state in states.items()
        }
