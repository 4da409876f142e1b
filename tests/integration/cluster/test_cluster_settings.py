"""Live changes to cluster settings and other catalogue definitions."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest

import plait
from cluster.model.definition_commands import Bind, CreateVirtualHost, DeclareExchange, PutUser, SetPermissions
from node.node import Node
from plait.wire.errors import Overloaded, SettingInvalid
from plait.wire.passwords import hash_password
from tests.integration.brokers import NODES, Brokers
from tests.integration.cli.command_line import CommandLine
from tests.integration.clusters import retrying, running_cluster, until
from tests.integration.nodes import batch_of, running_node


@pytest.fixture
def brokers(tmp_path: Path) -> Iterator[Brokers]:
    brokers = Brokers(tmp_path)
    yield brokers
    brokers.kill_all()


async def value(node: Node, name: str) -> Any:
    found = await node.broker.cluster.settings().wait()
    return next(each.value for each in found if each.name == name)


async def test_cluster_limit_applies_to_existing_queues_immediately(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "orders", {}).wait()
        await broker.admin.create("queue", "large", {"max_backlog_records": 10}).wait()
        await broker.publisher.publish("orders", 0, batch_of(b"a", b"b"), "test").wait()
        await broker.publisher.publish("large", 0, batch_of(b"a", b"b"), "test").wait()
        await broker.cluster.change_settings({"max_backlog_records": 2}, []).wait()
        with pytest.raises(Overloaded, match="full backlog"):
            await broker.publisher.publish("orders", 0, batch_of(b"c"), "test").wait()
        await broker.publisher.publish("large", 0, batch_of(b"c"), "test").wait()
        with pytest.raises(SettingInvalid):
            await broker.cluster.change_settings({"max_backlog_records": 0, "moves": 3}, []).wait()
        assert await value(node, "moves") == 32
        await broker.cluster.change_settings({}, ["max_backlog_records"]).wait()
        await broker.publisher.publish("orders", 0, batch_of(b"c"), "test").wait()


async def test_raising_cluster_limit_unblocks_a_publish(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("queue", "orders", {"overflow": "block"}).wait()
        await broker.cluster.change_settings({"max_backlog_records": 1}, []).wait()
        await broker.publisher.publish("orders", 0, batch_of(b"a"), "test").wait()
        waiting = broker.publisher.publish("orders", 0, batch_of(b"b"), "test")
        (partition,) = [each for each in node.replicas.all_partitions() if each.topic.name == "orders"]
        await until(lambda: partition.admission.waiting > 0)
        await broker.cluster.change_settings({"max_backlog_records": None}, []).wait()
        await waiting.wait()


async def test_settings_changed_through_any_node_reach_all_nodes(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await cluster.leader()
        for number, node in enumerate(cluster.nodes, start=3):
            change = {"moves": number, "move_bytes_per_s": None}
            await retrying(lambda node=node, change=change: node.broker.cluster.change_settings(change, []))  # type: ignore[misc]  # bound
            for other in cluster.nodes:
                assert await value(other, "moves") == number
        gone = next(node for node in cluster.nodes if not node.metadata.replica.ready)
        await cluster.kill(gone.node_id)
        await retrying(lambda: cluster.nodes[0].broker.cluster.change_settings({"moves": 9}, []))
        await cluster.start(gone.node_id)
        back = cluster.node(gone.node_id)
        assert await retrying(lambda: back.broker.cluster.settings())
        assert back.metadata.catalogue.settings.moves == 9


async def test_definitions_are_replicated_and_survive_restart(tmp_path: Path) -> None:
    secret = hash_password("open sesame", b"salt", 1_000)
    async with running_cluster(tmp_path) as cluster:
        leader = await cluster.leader()
        await retrying(lambda: leader.broker.admin.create("queue", "shop.orders", {}))
        follower = next(node for node in cluster.nodes if node is not leader)
        for command in (
            CreateVirtualHost("shop", "shop", 1),
            DeclareExchange("shop", "x", "topic", True, False, False, {"alternate-exchange": "amq.fanout"}, 1),
            Bind("shop", "x", "queue", "shop.orders", "#", {}, 1),
            PutUser("kim", secret, False, ["administrator"], 1),
            SetPermissions("shop", "kim", "", ".*", ".*", 1),
        ):
            await follower.metadata.submit(command)
        version = follower.metadata.catalogue.version
        await until(lambda: all(node.metadata.catalogue.version >= version for node in cluster.nodes))
        plain = follower.metadata.catalogue.definitions.to_snapshot()
        assert [node.metadata.catalogue.definitions.to_snapshot() for node in cluster.nodes] == [plain] * 3
        await cluster.kill(follower.node_id)
        await cluster.start(follower.node_id)
        back = cluster.node(follower.node_id)
        definitions = back.metadata.catalogue.definitions
        assert definitions.to_snapshot() == plain
        kept = definitions.users.get("kim")
        assert kept is not None
        assert kept.password == secret


@pytest.mark.verify
async def test_cli_and_sdk_show_and_change_cluster_settings(brokers: Brokers) -> None:
    await brokers.start(*NODES)
    command = CommandLine(brokers.addresses)

    async def run(*words: str, code: int = 0) -> str:
        return await anyio.to_thread.run_sync(lambda: command.run(*words, code=code))

    shown = await run("cluster", "settings")
    assert [line.split()[0] for line in shown.splitlines()][:2] == ["NAME", "default_replicas"]
    changed = await run("cluster", "set", "moves=4", "move-bytes-per-s=16MiB", "dead_after_s=2m")
    assert [line.split()[:3] for line in changed.splitlines()[1:]] == [
        ["dead_after_s", "120", "*"],
        ["moves", "4", "*"],
        ["move_bytes_per_s", "16MiB", "*"],
    ]
    for native in brokers.native.values():
        async with plait.connect(native) as client:
            found = {each["name"]: each for each in await client.cluster_settings()}
            assert (found["moves"]["value"], found["moves"]["default"], found["moves"]["changed"]) == (4, 32, True)
            assert found["dead_after_s"]["value"] == 120
    found = json.loads(await run("cluster", "set", "moves=", "--json"))
    assert [(each["name"], each["value"], each["changed"]) for each in found] == [("moves", 32, False)]
    assert "did you mean moves" in await run("cluster", "set", "movs=4", code=1)
    assert "NAME=VALUE" in await run("cluster", "set", "moves", code=2)
    async with plait.connect(brokers.addresses) as client:
        await client.queue("orders")
        await client.change_cluster_settings({"default_replicas": 1}, reset=["move_bytes_per_s"])
        await client.queue("single")
        details = [(await client.describe(name)).details["partitions_detail"] for name in ("orders", "single")]
        assert [len(each[0]["replicas"] or ()) for each in details][1] == 1
