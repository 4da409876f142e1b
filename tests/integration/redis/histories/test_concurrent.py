"""Concurrent pipelines and transactions, with refusals and kills, give only histories that Redis could give.

The check is per stream, and for the counters, since a transaction across them is not isolated. Across them, a
transaction that removes something first adds a marker to another stream. Without it, it must remove nothing.
"""

import os
import random
from collections import Counter, defaultdict
from contextlib import suppress
from itertools import count
from unittest.mock import patch

import pytest
import trio

from cluster.admission.partition import PartitionAdmission
from gateways.native.limits import GatewayLimits
from gateways.redis.server import RedisGateway, RedisOptions
from tests.integration.comparison.world import ComparedWorld
from tests.integration.redis.histories.commands import COUNTERS, REMOVALS, SET_UP, STREAMS, Commands
from tests.integration.redis.histories.model import Counters, Stream, Unit, objection
from tests.integration.simulated_cluster import CLIENT
from tests.integration.zones.clients import RedisClient, Refused
from tests.integration.zones.cluster import REDIS_PORT
from tests.sampling import sampled
from tests.sim.run import run_sim

SEEDS = int(os.environ.get("PLAIT_HISTORIES", "40"))
CLIENTS = 4
FAULTS = 8
MARKERS = "markers"
DISCONNECTED = (EOFError, OSError, trio.BrokenResourceError, trio.TooSlowError)


class History:
    def __init__(self, world, rng):
        self.world = world
        self.rng = rng
        self.commands = Commands(rng)
        self.units = defaultdict(list)
        self.marked = {}
        """The units that remove something, by the marker that was to be added before them."""
        self.aborted = set()
        self.seen = Counter()
        self.full_groups = set()
        self.is_over = False
        self._markers = count(1)

    async def start(self, *node_ids):
        await self.world.start(*node_ids)
        for node_id in node_ids:
            node = self.world.nodes[node_id]
            environment = self.world.environments[node_id]
            host = self.world.hosts[node_id]
            gateway = RedisGateway(environment, node.broker, host, REDIS_PORT, GatewayLimits(), RedisOptions())
            await gateway.start()
            environment.tasks.spawn("redis", gateway.run)

    async def connect(self):
        host = self.rng.choice(list(self.world.hosts.values()))
        return RedisClient(await self.world.internet.network(CLIENT).connect(host, REDIS_PORT))

    async def run_client(self):
        while not self.is_over:
            with suppress(*DISCONNECTED):
                redis = await self.connect()
                while not self.is_over:
                    await (self.transact(redis) if self.rng.random() < 0.7 else self.pipeline(redis))
                    await trio.sleep(self.rng.choice([0, 0, 0, 0.2]))
            await trio.sleep(0.3)

    def _draw(self, count):
        keys = self.rng.sample([*STREAMS, COUNTERS], self.rng.randint(1, 3))
        drawn = [(key := self.rng.choice(keys), self.commands.draw(key)) for _ in range(count)]
        return drawn, [self.commands.words(*each) for each in drawn]

    async def pipeline(self, redis):
        drawn, words = self._draw(self.rng.randint(2, 4))
        units = []
        for key, command in drawn:
            earlier = [unit for unit, (other, _) in zip(units, drawn, strict=False) if other == key]
            units.append(Unit([command], trio.current_time(), after=earlier[-1] if earlier else None))
            self.units[key].append(units[-1])
        await redis.send_all(words)
        for (key, _), unit in zip(drawn, units, strict=True):
            self._finish(key, unit, [await redis.receive_or_error()])

    async def transact(self, redis):
        drawn, words = self._draw(self.rng.randint(2, 7))
        if is_cyclic(drawn):
            return
        marker = next(self._markers)
        units = {key: Unit([], trio.current_time()) for key, _ in drawn}
        for key, command in drawn:
            units[key].commands.append(command)
        for key, unit in units.items():
            self.units[key].append(unit)
        self.marked[marker] = [
            (key, unit) for key, unit in units.items() if any(name in REMOVALS for name, _ in unit.commands)
        ]
        sent = [["MULTI"], ["XADD", MARKERS, "*", "n", marker], *words, ["EXEC"]]
        await redis.send_all(sent)
        *_, results = [await redis.receive_or_error() for _ in sent]
        if isinstance(results, Refused):
            assert str(results).startswith("EXECABORT")
            self.seen["aborted"] += 1
            self.aborted.add(marker)
            results = [results] * (1 + len(drawn))
        for key, unit in units.items():
            self._finish(
                key, unit, [each for each, (other, _) in zip(results[1:], drawn, strict=True) if other == key]
            )

    def _finish(self, key, unit, received):
        errors = [str(each) for each in received if isinstance(each, Refused)]
        if any("outcome_unknown" in error for error in errors):
            self.seen["unknown"] += 1
        elif errors:
            assert len(errors) == len(received), f"only some commands on {key} ran: {received}"
            self.seen["refused"] += 1
            self.units[key].remove(unit)
        else:
            self.seen["ran"] += 1
            unit.end = trio.current_time()
            unit.replies = [self.commands.reply(key, *each) for each in zip(unit.commands, received, strict=True)]

    async def cause_faults(self):
        world = self.world
        for _ in range(FAULTS):
            await trio.sleep(self.rng.uniform(0.1, 0.5))
            name = self.rng.choice([*STREAMS, MARKERS])
            if self.rng.random() < 0.5:
                self.full_groups.add(world.group_id(name))
                await trio.sleep(0.2)
                self.full_groups.clear()
                continue
            with suppress(ValueError):  # it has no leader
                victim = world.leader(name)
                await world.kill(victim)
                await self.start(victim)
                await trio.sleep(2)
        self.is_over = True

    async def read_end(self):
        await trio.sleep(60)
        redis = await self.connect()
        for key, command in [
            (COUNTERS, "MGET"),
            *((key, name) for key in STREAMS for name in ("XRANGE", "XPENDING")),
        ]:
            unit = Unit([(command, None)], trio.current_time())
            self.units[key].append(unit)
            self._finish(key, unit, [await redis.call(*self.commands.words(key, (command, None)))])
        return {int(value) for _, (_, value) in await redis.call("XRANGE", MARKERS, "-", "+")}


def is_cyclic(drawn):
    """Return whether the keys wait for each other's writes, which is the manual's exception to atomicity."""
    waits = {
        (key, earlier)
        for position, (key, (name, _)) in enumerate(drawn)
        for earlier, (write, _) in drawn[:position]
        if name in (*REMOVALS, "MAXLEN", "MINID") and write in ("XADD", "INCRBY") and earlier != key
    }
    return STREAMS in waits and STREAMS[::-1] in waits


async def record(seed, world_random):
    async with trio.open_nursery() as nursery:
        history = History(ComparedWorld(world_random, nursery, size=3), random.Random(seed))
        history.world.internet.delay_s = (0.0, 0.01)
        await history.start(1, 2, 3)
        await trio.sleep(5)
        await (await history.connect()).pipeline([*SET_UP, ["XADD", MARKERS, "*", "n", 0]])
        scarce = PartitionAdmission._scarce_resource

        def scarce_or_full(admission, backlog):
            return "storage_full" if admission._group in history.full_groups else scarce(admission, backlog)

        with patch.object(PartitionAdmission, "_scarce_resource", scarce_or_full):
            async with trio.open_nursery() as clients:
                for _ in range(CLIENTS):
                    clients.start_soon(history.run_client)
                await history.cause_faults()
        markers = await history.read_end()
        nursery.cancel_scope.cancel()
    return history, markers


@pytest.mark.verify
@pytest.mark.parametrize("seed", sampled(range(SEEDS), quick=[1]))
def test_redis_could_have_produced_the_history(seed):
    history, markers = run_sim(seed, lambda world_random: record(seed, world_random))
    assert history.seen["ran"] > 100, history.seen
    assert not markers & history.aborted, "an aborted transaction has run"
    for marker, removing in history.marked.items():
        for key, unit in removing if marker not in markers else ():
            assert unit.replies is None, f"{unit.commands} ran without the write before them"
            with suppress(ValueError):
                history.units[key].remove(unit)
    for key, units in history.units.items():
        found = objection(Counters() if key == COUNTERS else Stream(), units)
        assert found is None, f"{key}: {found}"


def test_the_search_refuses_half_a_transaction():
    transfer = Unit([("INCRBY", ("x", -1)), ("INCRBY", ("y", 1))], start=0, end=3, replies=[-1, 1])
    for seen, is_possible in [([0, 0], True), ([-1, 1], True), ([-1, 0], False)]:
        assert (objection(Counters(), [transfer, Unit([("MGET", None)], 1, 2, [seen])]) is None) is is_possible
