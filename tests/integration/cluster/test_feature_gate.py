"""A cluster with an older node refuses what that node lacks: at once, by name, and without any change."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest
import trio

import plait
from cluster.model.commands import encode_command
from cluster.model.definition_commands import ClaimGroup
from cluster.model.features import FEATURES, FLOOR, upgrade_error
from gateways.amqp import errors as amqp
from gateways.kafka import errors as kafka
from gateways.redis import errors as redis
from gateways.sqs import errors as sqs
from node.rpc.partition import CountUnreadRpc, IdempotentCommandRpc
from node.state.commands import placement
from plait.wire.backup.operations import PutTopic
from plait.wire.errors import Unavailable, from_wire
from tests.compat.processes import extract_release
from tests.integration.clusters import Cluster, retrying, running_cluster

NAMES_NODE_3 = r"feature level \d+; nothing was done: upgrade node 3 \(node-3\)"


@asynccontextmanager
async def mixed_cluster(tmp_path, monkeypatch) -> AsyncIterator[Cluster]:
    """Nodes 1 and 2 are upgraded, and node 3 is not. The block must leave the catalogue as it is."""
    monkeypatch.setattr("node.node.FEATURES", FLOOR)
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("queue", "jobs", {}))
        monkeypatch.undo()
        for node_id in 1, 2:
            await cluster.kill(node_id)
            await cluster.start(node_id)
        await retrying(lambda: cluster.node(1).broker.topology.refresh())
        yield cluster


@pytest.mark.verify
async def test_every_route_is_refused_at_once_and_changes_nothing(tmp_path, monkeypatch):
    async with mixed_cluster(tmp_path, monkeypatch) as cluster:
        node = cluster.node(1)
        catalogue = node.metadata.catalogue
        async with plait.connect(cluster.addresses, deadline_s=3_600) as client:  # retries would hang the test
            with pytest.raises(plait.Unavailable, match=NAMES_NODE_3):
                await client.resize("jobs", partitions=2)

        # An older node forwards without a check.
        leader = await cluster.leader()
        command = ClaimGroup("billing", "", "ann")
        with pytest.raises(Unavailable, match=NAMES_NODE_3):
            await leader.metadata.replica.submit(encode_command(command)).wait()

        # An older leader would log the command.
        (group,) = catalogue.topic("jobs").groups
        with pytest.raises(Unavailable, match=NAMES_NODE_3):
            await node.rpc.call(group, IdempotentCommandRpc(placement.release_resize_hold(2))).wait()

        with pytest.raises(Unavailable, match=NAMES_NODE_3):
            await node.broker.archive.run(PutTopic(b"", "source", 0, "single")).wait()

        await retrying(lambda: node.broker.topology.refresh())
        assert len(catalogue.topic("jobs").groups) == 1
        assert [topic.name for topic in catalogue.topics() if not topic.internal] == ["jobs"]


@pytest.mark.verify
async def test_a_node_that_is_down_is_named_until_it_is_upgraded(tmp_path, monkeypatch):
    async with mixed_cluster(tmp_path, monkeypatch) as cluster:
        await cluster.kill(3)
        async with plait.connect(cluster.addresses) as client:
            with pytest.raises(plait.Unavailable, match=NAMES_NODE_3):
                await client.resize("jobs", partitions=2)
            await cluster.start(3)
            await client.resize("jobs", partitions=2)


@pytest.mark.verify
async def test_a_final_refusal_comes_only_from_a_current_catalogue(tmp_path, monkeypatch):
    async with mixed_cluster(tmp_path, monkeypatch) as cluster:
        node = cluster.node(1)
        (group,) = node.metadata.catalogue.topic("jobs").groups
        requests = [
            lambda: node.rpc.call(group, CountUnreadRpc([0])).wait(),
            lambda: node.metadata.submit(ClaimGroup("billing", "", "ann")),
        ]
        for request in requests:
            with pytest.raises(Unavailable, match=NAMES_NODE_3):
                await request()

        async def unreachable(*_: object) -> None:
            await trio.lowlevel.checkpoint()
            raise Unavailable("the catalogue cannot be updated")

        monkeypatch.setattr(type(node.metadata), "read_barrier", unreachable)
        for request in requests:
            with pytest.raises(Unavailable) as caught:
                await request()
            assert caught.value.retriable
        monkeypatch.undo()


@pytest.mark.verify
async def test_a_released_sdk_gives_up_after_one_attempt(tmp_path, tmp_path_factory, monkeypatch):
    release = extract_release(tmp_path_factory.mktemp("release"), "c317a611")
    async with mixed_cluster(tmp_path, monkeypatch) as cluster:
        refusals = Mock(wraps=upgrade_error)
        monkeypatch.setattr("cluster.catalogue.machine.upgrade_error", refusals)
        output = await trio.to_thread.run_sync(release.run, "tests.levels.refused_client", cluster.addresses)
        assert re.search(NAMES_NODE_3, output)
        assert refusals.call_count == 1


def test_no_client_is_told_to_retry():
    sent = upgrade_error(FEATURES, ["node 3 (c)"])
    error = from_wire(sent.code, sent.message, sent.details)
    assert (type(error), error.code, error.retriable) == (Unavailable, "unavailable", False)
    assert error.retry_after_s > 30, "a released SDK gives up if the delay passes its deadline"
    assert amqp.translate(error).code == amqp.Code.PRECONDITION_FAILED
    assert {kafka.code_of(error, scope) for scope in kafka.Scope} == {kafka.Code.UNSUPPORTED_VERSION}
    assert not sqs.translate(error, sqs.SQS).is_retriable
    assert redis.translate(error).code == "ERR"
