"""Peer authentication with a cluster secret, using three broker processes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import anyio
import pytest

import plait
from plait.common.child_process import kill_and_reap
from tests.integration.brokers import NODES, READY_LIMIT_S, Brokers
from tests.integration.kafka.broker import running_cluster

SECRET = "correct horse battery staple"
OTHER = "incorrect horse battery staple"


@pytest.fixture
def brokers(tmp_path: Path) -> Iterator[Brokers]:
    brokers = Brokers(tmp_path)
    brokers.secrets = dict.fromkeys(NODES, SECRET)
    yield brokers
    brokers.kill_all()


async def said(brokers: Brokers, node: int, sentence: str) -> None:
    """Wait until a node logs the text."""
    with anyio.fail_after(READY_LIMIT_S):
        while sentence not in brokers.log(node):  # noqa: ASYNC110 - a log sets no event
            await anyio.sleep(0.01)


@pytest.mark.verify
async def test_node_with_wrong_or_missing_secret_is_rejected(
    brokers: Brokers,
) -> None:
    await brokers.start(*NODES)
    async with plait.connect(brokers.addresses) as client:
        queue = await client.queue("orders")
        await queue.publish(b"one")
        for number, (secret, sentence) in enumerate(
            [(OTHER, "your cluster secret differs from mine"), ("", "and you showed none")], 2
        ):
            brokers.kill(3)
            brokers.secrets[3] = secret
            outsider = brokers.spawn(3)
            await said(brokers, 3, sentence)
            await queue.publish(b"%d" % number)  # the others do without it
            assert outsider.poll() is None
            kill_and_reap(outsider)
            brokers.secrets[3] = SECRET
            await brokers.start(3)
        assert (await queue.backlog()).records == 3
    for node in NODES:
        assert "horse" not in brokers.log(node)


@pytest.mark.verify
def test_secret_rotates_in_a_rolling_restart(tmp_path):
    current, previous = tmp_path / "current", tmp_path / "previous"
    current.write_text(SECRET)
    previous.write_text(SECRET)
    flags = "--cluster-secret-file", str(current), "--previous-cluster-secret-file", str(previous)
    with running_cluster(tmp_path, *flags) as cluster:
        for file, nodes in ((current, cluster.nodes), (previous, cluster.nodes[:1])):
            file.write_text(OTHER)
            for node in nodes:
                node.stop()
                node.start()
                with node.native() as client:
                    client.queue("orders").publish(b"order")
        with cluster.native() as client:
            assert client.queue("orders").backlog().records == 4
        assert not any("secret differs" in node.log.read_text() for node in cluster.nodes)
