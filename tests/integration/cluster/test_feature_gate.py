"""A cluster with an older node refuses what that node lacks: at once, by name, and without any change."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import Mock

import msgspec
import pytest
import trio

import plait
from cluster.auth.principal import Principal
from cluster.model.commands import encode_command
from cluster.model.definition_commands import PutPolicies
from cluster.model.features import LEVEL_5, LEVEL_6, LEVEL_7, LEVEL_8, upgrade_error
from gateways.amqp import errors as amqp
from gateways.common.rabbitmq.importer import Importer
from gateways.kafka import errors as kafka
from gateways.redis import errors as redis
from gateways.sqs import errors as sqs
from node.broker import BrokerSession
from node.broker.consume.consumers import ConsumerOptions
from node.broker.consume.receive_types import ReceiveOptions
from node.broker.redis.pubsub import SubscriptionKind
from node.coordinator.kafka.tickets import Tickets
from node.redis_strings.operations import Operation
from node.rpc.partition import IdempotentCommandRpc
from node.state.commands import leases
from plait.wire import rabbitmq_definitions
from plait.wire.backup.operations import PutTopic
from plait.wire.errors import Unavailable, from_wire
from tests.compat.processes import extract_release
from tests.integration.clusters import Cluster, retrying, running_cluster

NAMES_NODE_3 = r"feature level \d+; nothing was done: upgrade node 3 \(node-3\)"
FAIR = {"fair_by": "key"}


@asynccontextmanager
async def mixed_cluster(tmp_path, monkeypatch, old_level: int = LEVEL_8) -> AsyncIterator[Cluster]:
    """Nodes 1 and 2 are upgraded, and node 3 is not. The block must leave the catalogue as it is."""
    monkeypatch.setattr("node.node.FEATURES", old_level)
    async with running_cluster(tmp_path) as cluster:
        await retrying(lambda: cluster.node(1).broker.admin.create("queue", "jobs", {}))
        monkeypatch.undo()
        for node_id in 1, 2:
            await cluster.kill(node_id)
            await cluster.start(node_id)
        await retrying(lambda: cluster.node(1).broker.topology.refresh())
        yield cluster


async def test_every_route_is_refused_at_once_and_changes_nothing(tmp_path, monkeypatch):
    async with mixed_cluster(tmp_path, monkeypatch) as cluster:
        node = cluster.node(1)
        catalogue = node.metadata.catalogue
        async with plait.connect(cluster.addresses, deadline_s=3_600) as client:  # retries would hang the test
            with pytest.raises(plait.Unavailable, match=NAMES_NODE_3):
                await client.set_policy("fair", "^jobs", FAIR)

        # An older node forwards without a check.
        leader = await cluster.leader()
        command = PutPolicies("/", [["fair", "^jobs", "all", 0, FAIR, False]], 0)
        with pytest.raises(Unavailable, match=NAMES_NODE_3):
            await leader.metadata.replica.submit(encode_command(command)).wait()

        # An older leader would log the command.
        (group,) = catalogue.topic("jobs").groups
        with pytest.raises(Unavailable, match=NAMES_NODE_3):
            await node.rpc.call(group, IdempotentCommandRpc(leases.nack("", []))).wait()

        file = {"vhosts": [{"name": "shop"}], "queues": [{"vhost": "shop", "name": "plain"}]}
        file["policies"] = [{"vhost": "shop", "name": "fair", "pattern": "", "definition": FAIR}]
        importer = Importer(node.broker, Principal(), BrokerSession(node.broker, Principal(), ""))
        with pytest.raises(Unavailable, match=NAMES_NODE_3):
            await importer.run(msgspec.convert(file, rabbitmq_definitions.Definitions))

        with pytest.raises(Unavailable, match=NAMES_NODE_3):
            await node.broker.archive.run(PutTopic(b"", "source", 0, "single")).wait()

        await retrying(lambda: node.broker.topology.refresh())
        assert not catalogue.definitions.policies
        assert catalogue.definitions.vhosts.of_namespace("shop") is None
        assert [topic.name for topic in catalogue.topics() if not topic.internal] == ["jobs"]


@pytest.mark.verify
async def test_a_node_that_is_down_is_named_until_it_is_upgraded(tmp_path, monkeypatch):
    async with mixed_cluster(tmp_path, monkeypatch) as cluster:
        await cluster.kill(3)
        async with plait.connect(cluster.addresses) as client:
            with pytest.raises(plait.Unavailable, match=NAMES_NODE_3):
                await client.set_policy("fair", "^jobs", FAIR)
            await cluster.start(3)
            await client.set_policy("fair", "^jobs", FAIR)


def limits_of_shop(limits: dict[str, int]) -> dict:
    return {"parameters": [{"vhost": "shop", "component": "vhost-limits", "name": "limits", "value": limits}]}


@pytest.mark.verify
@pytest.mark.parametrize(
    ("old_level", "rest"),
    [
        (LEVEL_6, {"users": [{"name": "ann", "password": "secret", "tags": []}]}),
        (LEVEL_6, limits_of_shop({"max-queues": 5})),
        (LEVEL_7, limits_of_shop({"max-queues": -1})),
        (LEVEL_7, {"vhosts": [{"name": "shop"}, {"name": "safe", "default_queue_type": "quorum"}]}),
    ],
)
async def test_an_import_with_a_newer_user_or_host_changes_nothing(tmp_path, monkeypatch, old_level, rest):
    async with mixed_cluster(tmp_path, monkeypatch, old_level) as cluster:
        node = cluster.node(1)
        vhosts = node.metadata.catalogue.definitions.vhosts

        async def run(file: dict) -> None:
            importer = Importer(node.broker, Principal(), BrokerSession(node.broker, Principal(), ""))
            await importer.run(msgspec.convert(file, rabbitmq_definitions.Definitions))

        plain = {"vhosts": [{"name": "shop", "description": "left out for older nodes"}]}
        with pytest.raises(Unavailable, match=NAMES_NODE_3):
            await run(plain | rest)
        assert vhosts.of_namespace("shop") is None
        await run(plain)
        assert vhosts.of_namespace("shop") is not None


@pytest.mark.verify
async def test_a_final_refusal_comes_only_from_a_current_catalogue(tmp_path, monkeypatch):
    async with mixed_cluster(tmp_path, monkeypatch, LEVEL_5) as cluster:
        node = cluster.node(1)
        broker = node.broker
        channel = SubscriptionKind.CHANNEL
        requests = [
            lambda: broker.receiver.receive("jobs", "", ReceiveOptions("a", 0, 1, 1_000, 0, "")).wait(),
            lambda: broker.consumers.attach("jobs", "", ConsumerOptions(1, 1_000, "", hold=True), None).wait(),
            lambda: broker.declared.status("jobs", "", touch=False, exact=True).wait(),
            lambda: broker.pubsub.publish("", channel, b"news", b"hello").wait(),
            lambda: broker.pubsub.count("", channel, None).wait(),
            lambda: broker.strings.run([Operation("add", ["counter"], token=b"1")]),
            lambda: broker.producers.init("payments", 10_000, (-1, -1), "", Tickets()),
            lambda: broker.transactions.begin("any name", 10_000).wait(),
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
@pytest.mark.parametrize("commit", ["e93e791d", "b4a92729"])
async def test_a_released_sdk_gives_up_after_one_attempt(tmp_path, tmp_path_factory, monkeypatch, commit):
    release = extract_release(tmp_path_factory.mktemp("release"), commit)
    async with mixed_cluster(tmp_path, monkeypatch) as cluster:
        refusals = Mock(wraps=upgrade_error)
        monkeypatch.setattr("cluster.catalogue.machine.upgrade_error", refusals)
        output = await trio.to_thread.run_sync(release.run, "tests.levels.refused_client", cluster.addresses)
        assert re.search(NAMES_NODE_3, output)
        assert refusals.call_count == 1


def test_no_client_is_told_to_retry():
    sent = upgrade_error(9, ["node 3 (c)"])
    error = from_wire(sent.code, sent.message, sent.details)
    assert (type(error), error.code, error.retriable) == (Unavailable, "unavailable", False)
    assert error.retry_after_s > 30, "a released SDK gives up if the delay passes its deadline"
    assert amqp.translate(error).code == amqp.Code.PRECONDITION_FAILED
    assert {kafka.code_of(error, scope) for scope in kafka.Scope} == {kafka.Code.UNSUPPORTED_VERSION}
    assert not sqs.translate(error, sqs.SQS).is_retriable
    assert redis.translate(error).code == "ERR"
