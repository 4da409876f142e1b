"""Reads of many streams, whose leaders are on all nodes."""

from random import Random

import pytest
import trio

from node.routing import rpc_client
from tests.integration.zones.clients import Refused
from tests.integration.zones.cluster import in_zones

KEYS = [f"stream-{number}" for number in range(9)]


async def prepare(zones):
    writer = await zones.redis(2)
    for key in KEYS:
        await writer.call("XGROUP", "CREATE", key, "g", 0, "MKSTREAM")
        await writer.call("XGROUP", "CREATECONSUMER", key, "g", "c")
    await zones.settle()
    assert {zones.leader(key) for key in KEYS} == {1, 2, 3}
    return await zones.redis(1), writer


def read_command(in_group, positions, block_ms=0):
    if in_group:
        return "XREADGROUP", "GROUP", "g", "c", "BLOCK", block_ms, "STREAMS", *KEYS, *[">"] * len(KEYS)
    return "XREAD", "BLOCK", block_ms, "STREAMS", *KEYS, *(positions.get(key, 0) for key in KEYS)


@pytest.mark.parametrize("in_group", [False, True])
@pytest.mark.parametrize("seed", range(3))
@in_zones()
async def test_a_blocked_reader_gets_each_entry_once_and_at_once(zones, in_group, seed):
    reader, writer = await prepare(zones)
    random, positions = Random(seed), {}
    for _ in range(25):
        await reader.send(*read_command(in_group, positions))
        await trio.sleep(random.choice([0, zones.round_trip_s * random.random() * 3, 0.5, 11]))
        chosen = random.sample(KEYS, random.randint(1, 3))
        if random.random() < 0.3:
            zones.transfer(chosen[0], zones.other_than(zones.leader(chosen[0])))
        unread = {key: await writer.call("XADD", key, "*", "n", 1) for key in chosen}
        with trio.fail_after(1):
            while True:
                for key, ((entry_id, _),) in await reader.receive():
                    assert unread.pop(key.decode()) == entry_id
                    positions[key.decode()] = entry_id
                if not unread:
                    break
                await reader.send(*read_command(in_group, positions))
    assert await reader.call(*read_command(in_group, positions, block_ms=50)) is None
    await zones.settle()
    assert not any(zones.replica(node, key).fetches.watchers for node in zones.nodes for key in KEYS)


@pytest.mark.parametrize("key", KEYS[:3])
@in_zones()
async def test_xread_waits_through_the_deletion_of_a_stream(zones, key):
    reader, writer = await prepare(zones)
    await reader.send(*read_command(False, {}))
    await trio.sleep(0.5)
    await writer.call("DEL", key)
    await writer.call("SET", key, "text")
    await writer.call("DEL", key)
    entry_id = await writer.call("XADD", key, "*", "n", 1)
    with trio.fail_after(1):
        assert await reader.receive() == [[key.encode(), [[entry_id, [b"n", b"1"]]]]]


@pytest.mark.parametrize("key", KEYS[:3])
@in_zones()
async def test_xreadgroup_ends_when_a_group_is_destroyed(zones, key):
    reader, writer = await prepare(zones)
    await reader.send(*read_command(True, {}))
    await trio.sleep(0.5)
    await writer.call("XGROUP", "DESTROY", key, "g")
    with trio.fail_after(1), pytest.raises(Refused, match="NOGROUP"):
        await reader.receive()


@in_zones()
async def test_a_read_of_idle_streams_sends_each_node_one_request(zones, monkeypatch):
    reader, _ = await prepare(zones)
    peers, asked = zones.nodes[1].peers, []

    def call(node, channel, *args, call=peers.call, **options):
        asked.extend([node] * (channel == rpc_client.CHANNEL))
        return call(node, channel, *args, **options)

    monkeypatch.setattr(peers, "call", call)
    assert await reader.call("XREAD", "STREAMS", *KEYS, *[0] * len(KEYS)) is None
    assert sorted(asked) == [2, 3]


@in_zones()
async def test_a_request_in_a_bundle_finds_a_leader_that_has_moved(zones):
    reader, writer = await prepare(zones)
    moved = next(key for key in KEYS if zones.leader(key) == 2)
    entry_id = await writer.call("XADD", moved, "*", "n", 1)
    zones.transfer(moved, 3)
    for _ in range(10):
        (found,) = await reader.call("XREAD", "STREAMS", *KEYS, *[0] * len(KEYS))
        assert found == [moved.encode(), [[entry_id, [b"n", b"1"]]]]


@in_zones()
async def test_a_new_consumer_is_created_in_all_streams_together(zones):
    reader, _ = await prepare(zones)
    began_s = trio.current_time()
    assert await reader.call("XREADGROUP", "GROUP", "g", "new", "STREAMS", *KEYS, *[">"] * len(KEYS)) is None
    assert trio.current_time() - began_s <= 7 * zones.round_trip_s + 3 * zones.sync_s
    for key in KEYS:
        assert len(await reader.call("XINFO", "CONSUMERS", key, "g")) == 2


@in_zones()
async def test_a_read_that_names_a_missing_group_creates_no_consumer(zones):
    reader, _ = await prepare(zones)
    await reader.call("XGROUP", "DESTROY", KEYS[-1], "g")
    with pytest.raises(Refused, match="NOGROUP"):
        await reader.call("XREADGROUP", "GROUP", "g", "new", "STREAMS", *KEYS, *[">"] * len(KEYS))
    assert len(await reader.call("XINFO", "CONSUMERS", KEYS[0], "g")) == 1
