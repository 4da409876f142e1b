"""An unreadable file held every trace of a partition that has only one replica."""

from __future__ import annotations

from pathlib import Path

import pytest

from replication.storage import snapshots
from tests.integration.clusters import retrying, running_cluster, until
from tests.integration.nodes import batch_of


@pytest.mark.verify
async def test_node_of_a_cluster_does_not_create_the_partition_again(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(snapshots, "CARRY_BYTES_MAX", 0)  # a small snapshot stays in its file, like a large one
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("queue", "single", {"replicas": 1}))
        node = await cluster.leader("single")
        node_id = node.node_id
        await node.broker.publisher.publish("single", 0, batch_of(b"a"), "c").wait()
        await node.broker.queues.purge("single").wait()
        log = cluster.log(node_id, "single")
        await log.snapshot_now()
        number = log.snapshot_row.number
        others = [node.store.log(group) for group in node.store.groups() if group != log.group]
        for other in others:  # moves their snapshots to a newer file
            node.store._installs.request_snapshot(other)
        await others[-1].snapshot_now()
        assert log.snapshot_row.number == number
        await cluster.kill(node_id)
        unreadable = tmp_path / f"node-{node_id}" / snapshots.file_name(number)
        unreadable.write_bytes(bytes(unreadable.stat().st_size))
        for _ in range(2):
            await cluster.start(node_id)
            assert "storage is damaged" in cluster.replica(node_id, "single").group.failure
            await until(
                lambda: not unreadable.exists() and cluster.log(node_id, "single").snapshot_row is not None
            )
            await cluster.kill(node_id)
