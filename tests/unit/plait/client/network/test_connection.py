"""Connect timeouts with several addresses, on a virtual clock."""

from __future__ import annotations

import math
from random import Random

import pytest
import trio

import plait
from plait.client.network.environment import ClientEnvironment
from tests.unit.plait.client.peer import Peer


async def hosts_tried(round_trips_s: dict[str, float], **options) -> list[str]:
    peer, tried = Peer(), []

    async def connect(host, port):
        tried.append(host)
        await trio.sleep(round_trips_s[host])
        stream = await peer.connect(host, port)
        send = stream.send

        async def send_slowly(data):
            await trio.sleep(round_trips_s[host])
            await send(data)

        stream.send = send_slowly
        return stream

    async with plait.connect(list(round_trips_s), environment=ClientEnvironment(connect, Random(1)), **options):
        return tried


async def test_slow_address_that_responds_is_not_abandoned(autojump_clock):
    assert await hosts_tried({"a": 1.4, "b": 1.4}) == ["a"]


async def test_two_silent_addresses_fit_in_the_default_timeout(autojump_clock):
    assert await hosts_tried({"a": math.inf, "b": math.inf, "c": 0.1}) == ["a", "b", "c"]


async def test_very_slow_link_can_use_the_whole_timeout(autojump_clock):
    assert await hosts_tried({"a": 5.5, "b": 5.5}, connect_timeout_s=30) == ["a", "b", "a", "b", "a"]
    with pytest.raises(plait.Unavailable, match="within 5 s"):
        await hosts_tried({"a": 5.5, "b": 5.5})


async def test_step_that_ends_just_after_its_timeout_fails_over(autojump_clock):
    peer, tried = Peer(), []

    async def connect(host, port):
        tried.append(host)
        with trio.CancelScope(shield=True):  # as in a process that was stalled while the connection was made
            await trio.sleep(2 if host == "a" else 0)
            return await peer.connect(host, port)

    async with plait.connect(["a", "b"], environment=ClientEnvironment(connect, Random(1))):
        assert tried == ["a", "b"]
