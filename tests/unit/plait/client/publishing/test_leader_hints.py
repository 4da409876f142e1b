"""Direct publishing: the client follows leader hints to save a forwarding hop."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from unittest.mock import patch

import anyio
import pytest
import trio.testing

import plait
from plait.client.network.environment import ClientEnvironment
from plait.client.publishing.leaders import LEADER_AFTER_FORWARDS, LEADER_RETRY_S
from plait.wire.errors import NotLeader
from plait.wire.native.declaration import Request
from plait.wire.native.requests.core import Publish
from tests.unit.plait.client.peer import PeerCluster, Verdict


class Forwarding(PeerCluster):
    """Three brokers that all take everything, of which one leads; the client's own is the first."""

    def __init__(self) -> None:
        super().__init__(3)
        for peer in self.peers:
            peer.script = lambda _: "carry out"
        self.lead_at(2)

    def lead_at(self, number: int) -> None:
        """A broker leads from now on, and all say so."""
        for peer in self.peers:
            peer.forwards_to = None if peer.node_id == number else self.peers[number - 1]

    def published(self) -> list[int]:
        """Publishes that each broker was asked for."""
        return [peer.count(Publish) for peer in self.peers]

    @property
    def values(self) -> list[bytes]:
        """What is stored."""
        return self.peers[0].values("events")


@asynccontextmanager
async def topic_of(cluster: Forwarding) -> AsyncIterator[plait.Topic]:
    client_environment = ClientEnvironment(cluster.connect, Random(1), lambda: 1_700_000_000_000)
    async with plait.connect("node1", environment=client_environment) as client:
        yield await client.topic("events")


async def publish(topic: plait.Topic, values: list[bytes]) -> None:
    """One after the other, each with its own answer."""
    for value in values:
        await topic.publish(value)
        await anyio.sleep(0.01)


def numbers(first: int, last: int) -> list[bytes]:
    return [b"%d" % number for number in range(first, last)]


async def test_client_publishes_directly_after_enough_traffic(
    autojump_clock: trio.testing.MockClock,
) -> None:
    cluster = Forwarding()
    async with topic_of(cluster) as topic:
        await publish(topic, numbers(0, LEADER_AFTER_FORWARDS - 1))
        assert cluster.connects == ["node1"]
        await publish(topic, numbers(LEADER_AFTER_FORWARDS - 1, 50))
        assert cluster.connects == ["node1", "node2"]
        assert cluster.published()[0] <= LEADER_AFTER_FORWARDS + 2
    assert cluster.values == numbers(0, 50)
    assert not cluster.peers[1].streams, "the further connection ends with the client"


async def test_unreachable_leader_falls_back_to_forwarding(
    autojump_clock: trio.testing.MockClock,
) -> None:
    cluster = Forwarding()
    cluster.peers[1].unreachable = True
    async with topic_of(cluster) as topic:
        await publish(topic, numbers(0, 50))
        assert cluster.connects == ["node1", "node2"]
        cluster.peers[1].unreachable = False
        await anyio.sleep(LEADER_RETRY_S)
        await publish(topic, numbers(50, 100))
        assert cluster.connects == ["node1", "node2", "node2"]
        assert cluster.published()[1] > 40
    assert cluster.values == numbers(0, 100)


async def test_another_broker_at_the_leaders_address_gets_nothing(
    autojump_clock: trio.testing.MockClock,
) -> None:
    cluster = Forwarding()
    cluster.peers[1].cluster_id = "other"
    async with topic_of(cluster) as topic:
        await publish(topic, numbers(0, 50))
    assert cluster.published() == [50, 0, 0]
    assert cluster.values == numbers(0, 50)


async def test_leader_failure_causes_no_loss_or_duplicates(autojump_clock: trio.testing.MockClock) -> None:
    cluster = Forwarding()
    async with topic_of(cluster) as topic:
        await publish(topic, numbers(0, 20))
        mute = True

        def script(request: Request) -> Verdict:
            nonlocal mute
            if isinstance(request, Publish) and mute:
                mute = False
                return "mute"
            return "carry out"

        cluster.peers[1].script = script
        await publish(topic, numbers(20, 40))
        assert not mute, "an answer was lost"
        assert cluster.published()[0] > 20
    assert cluster.values == numbers(0, 40)


async def test_direct_publishing_survives_loss_of_the_connected_node(
    autojump_clock: trio.testing.MockClock,
) -> None:
    cluster = Forwarding()
    async with topic_of(cluster) as topic:
        await publish(topic, numbers(0, 20))
        cluster.peers[0].unreachable = True
        cluster.peers[0].break_all()
        await publish(topic, numbers(20, 40))
        cluster.peers[0].unreachable = False
    assert cluster.values == numbers(0, 40)


async def test_leaderless_direct_node_falls_back_to_forwarding(
    autojump_clock: trio.testing.MockClock,
) -> None:
    cluster = Forwarding()
    async with topic_of(cluster) as topic:
        await publish(topic, numbers(0, 20))
        cluster.peers[1].script = lambda request: (
            NotLeader("nobody was found", leader=0, searched_ms=5_000)
            if isinstance(request, Publish)
            else "carry out"
        )
        before = cluster.published()[1]
        await publish(topic, numbers(20, 40))
        assert cluster.published()[1] == before + 1
    assert cluster.values == numbers(0, 40)


@pytest.mark.parametrize("idempotent", [True, False])
async def test_order_survives_leader_changes(idempotent: bool, autojump_clock: trio.testing.MockClock) -> None:
    cluster = Forwarding()
    async with (
        topic_of(cluster) as topic,
        topic.producer(batch_bytes=200, linger_ms=1, idempotent=idempotent) as producer,
    ):
        for number in range(2_000):
            await producer.send(b"%d" % number)
            if number % 100 == 50:
                cluster.lead_at(1 + number // 100 % 3)
            await anyio.sleep(0.001)
    assert cluster.values == numbers(0, 2_000)
    assert all(count > 50 for count in cluster.published()[1:])


async def test_route_switch_waits_for_in_flight_batches(
    autojump_clock: trio.testing.MockClock,
) -> None:
    cluster = Forwarding()
    async with topic_of(cluster) as topic:
        await publish(topic, numbers(0, 20))
        cluster.lead_at(1)
        producer = topic.producer(linger_ms=1)
        await producer.send(b"20")
        await producer.flush()
        cluster.lead_at(2)
        before = cluster.published()
        old, held = cluster.peers[0], []
        with patch.object(old, "take", lambda *call: held.append(call)):
            for value in numbers(21, 23):
                await producer.send(value)
                await anyio.sleep(0.1)
        old.take(*held[0])
        await producer.send(b"23")
        await anyio.sleep(0.1)
        assert cluster.published() == [before[0] + 1, *before[1:]], "21's response names the leader; 22 has none"
        cluster.peers[0].break_all()
        await producer.aclose()
    assert cluster.values == numbers(0, 24)
