"""Rolling upgrades. An older node is simulated by advertising a lower feature level."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from cluster.model import commands
from cluster.model.features import FEATURES, LEVEL_5
from plait.wire.errors import BadRequest, NotLeader, StorageDamaged, Unavailable
from replication.runtime.promise import Promise
from tests.integration.clusters import NODES, POLL_S, WAIT_S, Member, retrying, running_cluster, until
from tests.integration.nodes import batch_of, running_node

OLD = LEVEL_5 - 1


async def refused(ask: Callable[[], Promise[Any]]) -> None:
    """Expect a rejection for an unsupported feature, retrying until the catalogue has a leader."""
    with trio.fail_after(WAIT_S):
        while True:
            with pytest.raises((NotLeader, Unavailable)) as caught:
                await ask().wait()
            if "upgrade the others" in str(caught.value):
                return
            await trio.sleep(POLL_S)


async def test_partition_feature_waits_until_all_nodes_support_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.node.FEATURES", OLD)
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("queue", "orders", {}))
        await retrying(lambda: cluster.node(1).broker.publisher.publish("orders", 0, batch_of(b"a", b"b"), "test"))
        monkeypatch.undo()
        for node_id in NODES:
            await refused(lambda: cluster.node(2).broker.queues.purge("orders"))
            await cluster.kill(node_id)
            await cluster.start(node_id)
        await until(lambda: all(node.metadata.catalogue.features == FEATURES for node in cluster.nodes))
        assert await retrying(lambda: cluster.node(2).broker.queues.purge("orders")) == 2


@pytest.mark.verify
async def test_activated_feature_excludes_older_nodes_across_restarts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_cluster(tmp_path) as cluster:
        await until(lambda: all(node.metadata.catalogue.features == FEATURES for node in cluster.nodes))
        await retrying(lambda: cluster.node(1).broker.admin.create("queue", "orders", {}))
        for node in cluster.nodes:
            group = node.metadata.replica.group
            assert group is not None
            await node.groups.log_of(group.group, group.replica).snapshot_now()
        await cluster.kill(3)
        monkeypatch.setattr("node.node.FEATURES", OLD)
        older = Member(cluster, 3)
        with pytest.RaisesGroup(pytest.RaisesExc(BadRequest, match="the version the other nodes run")):
            with trio.fail_after(WAIT_S):
                await older.run()
        await older.kill()
        monkeypatch.undo()
        await retrying(lambda: cluster.node(2).broker.publisher.publish("orders", 0, batch_of(b"a"), "test"))
        assert await retrying(lambda: cluster.node(2).broker.queues.purge("orders")) == 1
        await cluster.kill(1)
        await cluster.kill(2)
        await cluster.start(*NODES)
        assert {node.metadata.catalogue.features_used for node in cluster.nodes} == {FEATURES}


async def test_node_reports_a_command_from_a_newer_version(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_node(tmp_path):
        pass
    monkeypatch.setattr("node.node.FEATURES", OLD)
    monkeypatch.delitem(commands.CATALOGUE.kinds, 75)  # ActivateFeatures
    with pytest.RaisesGroup(pytest.RaisesExc(StorageDamaged, match="newer version of Plait .* start this node")):
        async with running_node(tmp_path):
            pass


async def test_single_broker_refuses_a_downgrade(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_node(tmp_path) as node:
        assert node.metadata.catalogue.features == FEATURES, "from the first moment on"
    monkeypatch.setattr("node.node.FEATURES", OLD)
    with pytest.RaisesGroup(pytest.RaisesExc(BadRequest, match="version")):
        async with running_node(tmp_path):
            pass
