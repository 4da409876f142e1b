"""A Redis pipeline gives the replies that its commands give one at a time, also while its leaders move."""

import os
import random
from contextlib import suppress
from unittest.mock import patch

import pytest
import trio

from gateways.redis import limits
from gateways.redis.parser import Parser
from node.rpc.redis.runs import RunRpc
from replication.runtime.promise import Promise
from tests.integration.redis.pipelines import overlapping_commands
from tests.integration.zones.clients import Refused
from tests.integration.zones.cluster import in_zones, simulate_zones
from tests.sampling import sampled

SEEDS = int(os.environ.get("PLAIT_HISTORIES", "4"))
"""All but the first run only with `-m verify`."""


async def replies(redis, commands):
    await redis.send_all(commands)
    received = []
    for _ in commands:
        try:
            received.append(await redis.receive())
        except Refused as error:
            received.append(str(error))
    return received


async def executed(redis, commands):
    *_, results = await replies(redis, [["MULTI"], *commands, ["EXEC"]])
    return [str(result) if isinstance(result, Refused) else result for result in results]


async def move_leaders(zones, rng):
    while True:
        await trio.sleep(rng.uniform(0, 0.05))
        name = rng.choice("abc")
        with suppress(AttributeError, KeyError, ValueError):  # the stream is missing, or has no leader yet
            zones.transfer(name, zones.other_than(zones.leader(name)))


@pytest.mark.verify
@pytest.mark.parametrize("is_multi", [False, True])
@pytest.mark.parametrize("seed", sampled(range(SEEDS), quick=[0]))
def test_a_pipeline_replies_like_single_commands(seed, is_multi):
    rng = random.Random(seed)
    commands = overlapping_commands(rng)

    async def scenario(zones):
        redis = await zones.redis(rng.randint(1, 3))
        expected = [(await replies(redis, [command]))[0] for command in commands]
        await redis.call("FLUSHALL")
        async with trio.open_nursery() as nursery:
            if seed % 2:
                nursery.start_soon(move_leaders, zones, rng)
            actual = await (executed if is_multi else replies)(redis, commands)
            nursery.cancel_scope.cancel()
        assert list(zip(commands, actual, strict=True)) == list(zip(commands, expected, strict=True))

    simulate_zones(scenario, seed=seed)


@in_zones()
async def test_large_reads_and_claims_return_every_entry(zones):
    """Together they exceed what one response between nodes carries."""
    redis = await zones.redis(1)
    await redis.call("XGROUP", "CREATE", "jobs", "g", 0, "MKSTREAM")
    values = [bytes([n]) * 600_000 for n in range(10)]
    ids = await redis.pipeline([["XADD", "jobs", "*", "n", value] for value in values])
    entries = [[[entry_id, [b"n", value]]] for entry_id, value in zip(ids, values, strict=True)]
    redis = await zones.redis(zones.other_than(zones.leader("jobs")))
    read = await redis.pipeline([["XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "STREAMS", "jobs", ">"]] * len(ids))
    assert [found for [(_, found)] in read] == entries
    claims = [["XCLAIM", "jobs", "g", "d", 0, entry_id] for entry_id in ids]
    assert await redis.pipeline([*claims, ["XTRIM", "jobs", "MAXLEN", 0]]) == [*entries, len(ids)]


@in_zones()
async def test_a_blocked_read_behind_an_ack_ends_with_its_connection(zones):
    worker = await zones.redis(1)
    await worker.call("XGROUP", "CREATE", "jobs", "g", 0, "MKSTREAM")
    read = ["XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", "jobs", ">"]
    await worker.send_all([["XACK", "jobs", "g", "1-0"], read])
    assert await worker.receive() == 0
    producer = await zones.redis(2)
    first_id = await producer.call("XADD", "jobs", "*", "n", 1)
    assert await worker.receive() == [[b"jobs", [[first_id, [b"n", b"1"]]]]]

    await worker.send_all([["XACK", "jobs", "g", first_id], read])
    assert await worker.receive() == 1
    await worker.close()
    await trio.sleep(0.1)
    await producer.call("XADD", "jobs", "*", "n", 2)
    await trio.sleep(0.1)
    pending_count, *_ = await producer.call("XPENDING", "jobs", "g")
    assert pending_count == 0


def losing_first_responses():
    """Serve each run twice, as happens if its leader fails before it responds."""
    serve = RunRpc.serve

    def serve_twice(request, partition, promise):
        lost = Promise()
        lost.then(lambda _: serve(request, partition, promise))
        serve(request, partition, lost)

    return patch.object(RunRpc, "serve", serve_twice)


@pytest.mark.verify
@pytest.mark.parametrize("seed", sampled(range(SEEDS), quick=[0]))
def test_a_retried_pipeline_replies_like_single_commands(seed):
    commands = overlapping_commands(random.Random(seed))

    async def scenario(zones):
        redis = await zones.redis(1)
        expected = [(await replies(redis, [command]))[0] for command in commands]
        await redis.call("FLUSHALL")
        with losing_first_responses():
            actual = await replies(redis, commands)
        assert list(zip(commands, actual, strict=True)) == list(zip(commands, expected, strict=True))

    simulate_zones(scenario, seed=seed)


@in_zones()
async def test_a_retried_read_returns_the_entries_that_later_commands_delete(zones):
    redis = await zones.redis(1)
    await redis.call("XGROUP", "CREATE", "jobs", "g", 0, "MKSTREAM")
    ids = await redis.pipeline([["XADD", "jobs", f"{n}-0", "n", n] for n in range(1, 9)])
    read = ["XREADGROUP", "GROUP", "g", "c", "COUNT", 2, "STREAMS", "jobs", ">"]
    commands = [each for deleted in ids[::2] for each in (read, ["XACKDEL", "jobs", "g", "IDS", 1, deleted])]
    with losing_first_responses():
        received = await redis.pipeline(commands)
    assert [entry_id for [(_, entries)] in received[::2] for entry_id, _ in entries] == ids
    assert received[1::2] == [[1]] * 4


@in_zones()
async def test_expire_finds_a_stream_that_the_pipeline_deletes_and_creates_again(zones):
    redis = await zones.redis(1)
    create = ["XGROUP", "CREATE", "jobs", "g", 0, "MKSTREAM"]
    await redis.call(*create)
    acks = [["XACK", "jobs", "g", "1-0"]] * 8
    _, _, expired, *_ = await redis.pipeline([["DEL", "jobs"], create, ["EXPIRE", "jobs", 999], *acks])
    assert expired == 1
    assert await redis.call("TTL", "jobs") > 0


@in_zones()
async def test_a_long_pipeline_is_parsed_in_pieces(zones):
    """All commands that are parsed together also start together, while the node does nothing else."""
    redis = await zones.redis(1)
    fed_lines = []
    feed = Parser.feed

    def counting_feed(parser, data, commands):
        fed_lines.append(data.count(b"\n"))
        feed(parser, data, commands)

    with patch.object(limits, "PARSE_LINES_MAX", 100), patch.object(Parser, "feed", counting_feed):
        ids = await redis.pipeline([["XADD", "jobs", f"{n}-0", "n", n] for n in range(100, 400)])
    assert ids == [b"%d-0" % n for n in range(100, 400)]
    assert 50 < max(fed_lines) < 110
