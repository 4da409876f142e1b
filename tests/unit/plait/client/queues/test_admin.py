"""Retries of delete and purge after a lost response."""

from __future__ import annotations

import pytest
import trio.testing

import plait
from plait.wire.native.declaration import Request
from plait.wire.native.requests.core import Delete, Hello
from plait.wire.native.requests.queue_admin import Purge
from tests.unit.plait.client.client_helpers import connect, first_of
from tests.unit.plait.client.peer import Peer, Verdict


@pytest.fixture
def peer() -> Peer:
    return Peer()


async def test_retried_delete_spares_a_recreated_resource(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    def script(request: Request) -> Verdict:
        if isinstance(request, Delete) and peer.count(Delete) == 1:
            return "mute"
        if "orders" not in peer.logs:
            peer.make("orders")
        return "carry out"

    async with connect(peer) as client:
        await client.queue("orders")
        peer.script = script
        await client.delete("orders")
        await client.describe("orders")
        assert peer.logs["orders"].topic_id == 2


async def test_retried_purge_spares_newer_data(peer: Peer, autojump_clock: trio.testing.MockClock) -> None:
    def script(request: Request) -> Verdict:
        if isinstance(request, Purge) and peer.count(Purge) == 1:
            return "mute"
        if isinstance(request, Hello):
            peer.make("orders")
            peer.logs["orders"].ends = [1]
        return "carry out"

    async with connect(peer) as client:
        queue = await client.queue("orders")
        await queue.publish(b"old")
        peer.script = script
        with pytest.raises(plait.NotFound):
            await queue.purge()
        assert (await client.describe("orders")).details["partitions_detail"][0]["backlog_records"] == 1


async def test_retried_delete_treats_not_found_as_success(
    peer: Peer, autojump_clock: trio.testing.MockClock
) -> None:
    async with connect(peer) as client:
        await client.queue("orders")
        peer.script = first_of(Delete, "mute")
        await client.delete("orders")
        assert peer.count(Delete) == 2
        with pytest.raises(plait.NotFound):
            await client.delete("orders")
