"""Rolling upgrades. An older node is simulated by advertising a lower feature level."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from cluster.model import commands
from cluster.model.features import FEATURES, FLOOR
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from plait.wire.batch import BatchBuilder
from plait.wire.errors import BadRequest, NotLeader, StorageDamaged, Unavailable
from plait.wire.headers.delivery import DELAY, GROUP, PRIORITY
from plait.wire.queue_arguments import AMQP_PRIORITY, parse_declaration
from replication.machine.interface import run_steps
from replication.runtime.promise import Promise
from tests.integration.clusters import NODES, POLL_S, WAIT_S, Member, retrying, running_cluster, until
from tests.integration.nodes import batch_of, running_node
from tests.sampling import sampled
from tests.scaled_priorities import scaling_priorities, without_migration


async def refused(ask: Callable[[], Promise[Any]]) -> None:
    """Expect a rejection for an unsupported feature, retrying until the catalogue has a leader."""
    with trio.fail_after(WAIT_S):
        while True:
            with pytest.raises((NotLeader, Unavailable)) as caught:
                await ask().wait()
            if "upgrade node" in str(caught.value):
                return
            await trio.sleep(POLL_S)


@pytest.mark.verify
async def test_partition_feature_waits_until_all_nodes_support_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.node.FEATURES", FLOOR)
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("queue", "orders", {}))
        await retrying(lambda: cluster.node(1).broker.publisher.publish("orders", 0, batch_of(b"a", b"b"), "test"))
        monkeypatch.undo()
        for node_id in NODES:
            await refused(lambda: cluster.node(2).broker.admin.resize("orders", 2, 0))
            await cluster.kill(node_id)
            await cluster.start(node_id)
        await until(lambda: all(node.metadata.catalogue.features == FEATURES for node in cluster.nodes))
        await retrying(lambda: cluster.node(2).broker.admin.resize("orders", 2, 0))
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
        monkeypatch.setattr("node.node.FEATURES", FLOOR)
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
    monkeypatch.setattr("node.node.FEATURES", FLOOR)
    monkeypatch.delitem(commands.CATALOGUE.kinds, 75)  # ActivateFeatures
    with pytest.RaisesGroup(pytest.RaisesExc(StorageDamaged, match="newer version of Plait .* start this node")):
        async with running_node(tmp_path):
            pass


async def test_single_broker_refuses_a_downgrade(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_node(tmp_path) as node:
        assert node.metadata.catalogue.features == FEATURES, "from the first moment on"
    monkeypatch.setattr("node.node.FEATURES", FLOOR)
    with pytest.RaisesGroup(pytest.RaisesExc(BadRequest, match="version")):
        async with running_node(tmp_path):
            pass


@pytest.mark.verify
@pytest.mark.parametrize("queue_type", sampled(["classic", "quorum"], quick=["classic"]))
async def test_scaled_priorities_become_exact_on_every_replica(tmp_path: Path, queue_type: str) -> None:
    arguments = {"x-max-priority": 20, "x-queue-type": queue_type}
    settings = parse_declaration("jobs", "/", arguments, durable=True, auto_delete=False).settings()
    old = [(priority, ()) for priority in (0, 1, 4, 20, 19, 2) * 40]
    old += [(18, [(GROUP, b"g")]), (3, [(GROUP, b"g")]), (17, [(DELAY, b"3600000")]), (1, ())]

    async def publish(messages: list[tuple[int, Any]]) -> None:
        builder = BatchBuilder()
        for priority, more in messages:
            ranks = [(PRIORITY, b"%d" % min(priority, 9)), (AMQP_PRIORITY, b"%d" % priority)]
            builder.append(b"x", headers=[*ranks, *more], timestamp_ms=1_000)
        batch = builder.build()
        await retrying(lambda: cluster.node(1).broker.publisher.publish("jobs", 0, batch, "test"))

    async with running_cluster(tmp_path) as cluster:
        with scaling_priorities(), without_migration():
            await retrying(lambda: cluster.node(1).broker.admin.create("queue", "jobs", settings))
            await publish(old)
            for node_id in NODES:
                await cluster.kill(node_id)
        await cluster.start(*NODES)
        await publish([(10, ())])
        states = [each.state for node in cluster.nodes for each in node.replicas.all_partitions()]
        await until(lambda: all(state.next_offset > len(old) and state.has_exact_priorities for state in states))

        levels = [priority if queue_type == "classic" else 5 * (priority >= 5) for priority, _ in [*old, (10, ())]]
        waiting = {len(old) - 3, len(old) - 2}  # behind its group's first message, and delayed
        expected = sorted(set(range(len(levels))) - waiting, key=lambda offset: (-levels[offset], offset))
        assert len(states) == len(NODES)
        for state in (*states, run_steps(PartitionState.restored(states[0].snapshot()))):
            window = state.shared[QUEUE_SUBSCRIPTION].window
            assert state.has_exact_priorities
            assert [offset for first, last in window.ready for offset in range(first, last + 1)] == expected
            assert all(window.attributes.has_priority(offset, offset, levels[offset]) for offset in waiting)
            assert window.attributes.records == sum(map(bool, levels)) + (queue_type == "quorum")
