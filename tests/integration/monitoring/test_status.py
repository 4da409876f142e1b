"""Cluster status from any node, through the broker facade, the SDK and the CLI."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import anyio
import pytest
from msgspec import UNSET, to_builtins

import plait
from node.monitoring.status import LISTED_PARTITIONS
from plait.wire.native.frames import HEAD_BYTES_MAX, encode_plain
from tests.integration.brokers import NODES, READY_LIMIT_S, Brokers
from tests.integration.cli.command_line import CommandLine
from tests.integration.clusters import retrying, running_cluster, until
from tests.integration.nodes import batch_of, running_node


@pytest.fixture
def brokers(tmp_path: Path) -> Iterator[Brokers]:
    brokers = Brokers(tmp_path)
    yield brokers
    brokers.kill_all()


async def test_single_node_reports_its_status(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        await node.broker.admin.create("queue", "orders", {}).wait()
        await node.broker.publisher.publish("orders", 0, batch_of(b"a", b"b"), "test").wait()
        found = await node.broker.cluster.status().wait()
        (own,) = found.nodes
        assert found.cluster_id == node.broker.cluster_id
        assert found.catalogue_leader == own.node == 1
        assert (own.heard, own.state, own.incarnation) == (True, "active", 1)
        replicas = len(node.groups.opened)
        assert (own.leads, own.replicas, own.under_replicated) == (replicas, replicas, 0)
        assert (own.backlog_records, own.lagging, own.not_ready) == (2, [], [])


async def test_any_node_reports_all_nodes_including_unreachable_ones(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        leader = await cluster.leader()
        await retrying(lambda: leader.broker.admin.create("queue", "orders", {"partitions": 3}))
        await until(
            lambda: sum(node.groups.leadership_log.leads for node in cluster.nodes) == len(leader.groups.opened)
        )
        for asked in cluster.nodes:
            found = await retrying(asked.broker.cluster.status)
            assert found.asked_node == asked.node_id
            assert [(node.node, node.heard) for node in found.nodes] == [(1, True), (2, True), (3, True)]
            assert sum(node.leads for node in found.nodes) == len(leader.groups.opened)
        gone = next(node for node in cluster.nodes if not node.metadata.replica.ready)
        await cluster.kill(gone.node_id)
        await until(lambda: all(not node.peers.is_up(gone.node_id) for node in cluster.nodes))
        lagging = []
        with anyio.fail_after(READY_LIMIT_S):
            while len(lagging) < len(leader.groups.opened):
                found = await retrying(cluster.nodes[0].broker.cluster.status)
                lagging = [each for node in found.nodes for each in node.lagging or ()]
        shown = {node.node: node for node in found.nodes}
        assert not shown[gone.node_id].heard
        assert shown[gone.node_id].leads is UNSET
        assert {each.node for each in lagging} == {gone.node_id}
        assert {"orders/0", "orders/1", "orders/2", "catalogue"} <= {each.partition for each in lagging}


async def test_status_response_is_bounded(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        leader = await cluster.leader()
        await retrying(lambda: leader.broker.admin.create("queue", "o" * 200, {"partitions": 100}))
        gone = next(node for node in cluster.nodes if not node.metadata.replica.ready)
        await cluster.kill(gone.node_id)
        await until(lambda: all(not node.peers.is_up(gone.node_id) for node in cluster.nodes))
        found = await retrying(cluster.nodes[0].broker.cluster.status)
        assert sum(len(node.lagging or ()) for node in found.nodes) <= LISTED_PARTITIONS
        assert len(encode_plain(to_builtins(found))) < HEAD_BYTES_MAX // 3


@pytest.mark.verify
async def test_descriptions_name_the_replicas_and_those_that_are_caught_up(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        leader = await cluster.leader()
        await retrying(lambda: leader.broker.admin.create("topic", "events", {}))
        await retrying(lambda: leader.broker.publisher.publish("events", 0, batch_of(b"x"), "test"))
        for node in cluster.nodes:
            found = await retrying(lambda node=node: node.broker.admin.describe("events"))  # type: ignore[misc]  # bound
            (detail,) = found.partitions_detail
            assert detail.replicas == list(NODES)
            assert set(detail.caught_up) <= set(NODES)
            assert detail.leader in detail.caught_up
            assert (detail.start, detail.end) == (0, 1)


@pytest.mark.verify
async def test_cli_shows_cluster_status(brokers: Brokers) -> None:
    await brokers.start(*NODES)
    async with plait.connect(brokers.addresses) as client:
        await client.queue("orders", partitions=3)
        assert [node["heard"] for node in (await client.cluster_status())["nodes"]] == [True] * 3
    brokers.kill(3)
    command = CommandLine(f"{brokers.native[1]},{brokers.native[2]}")
    found: dict[str, list[dict[str, object]]] = {"nodes": []}
    with anyio.fail_after(READY_LIMIT_S):
        while not any(node.get("lagging") for node in found["nodes"]):
            found = json.loads(await anyio.to_thread.run_sync(command.run, "cluster", "status", "--json"))
    shown = await anyio.to_thread.run_sync(command.run, "cluster", "status")
    rows = shown.splitlines()
    assert rows[1].split()[:5] == ["NODE", "NAME", "STATE", "ADDRESS", "LEADS"]
    assert [row.split()[0] for row in rows[2:5]] == ["1", "2", "3"]
    assert "active, unreachable" in rows[4]
    assert "LAGGING" in shown
    assert "with too few replicas" in shown
    assert any(row.split()[:1] == ["orders/0"] and "1,2,3" in row for row in rows)
    refused = await anyio.to_thread.run_sync(lambda: command.run("node", "remove", "2", code=1))
    assert "while node 3 is down" in refused
    described = await anyio.to_thread.run_sync(command.run, "queue", "describe", "orders")
    assert "1,2,3" in described
