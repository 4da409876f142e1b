"""Sends the same random commands to the Redis gateway and to Redis 8.8, and compares every reply.

Replies keep their RESP types and error texts. PLAIT_HISTORIES sets the number of seeds for each protocol version.
"""

from __future__ import annotations

import random
import shutil
import socket
import time
from contextlib import ExitStack

import pytest

from tests.chaos.boxes import free_ports
from tests.compare.processes import Processes
from tests.conformance import redis as servers
from tests.differential.histories import HISTORIES
from tests.differential.stream_commands import IDLE_MS, Command, history
from tests.integration.redis.histories.commands import COUNTERS, SET_UP, STREAMS, Commands
from tests.integration.redis.histories.model import Counters, Stream
from tests.integration.redis.pipelines import overlapping_commands
from tests.unit.gateways.redis.scripted import pack

pytestmark = pytest.mark.verify
NOT_COMPARED = {b"$radix-tree-keys", b"$radix-tree-nodes"}
"""These describe Redis's memory layout, which varies with its own settings."""
TIMES = {b"$idle", b"$inactive", b"$seen-time", b"$active-time"}
"""Rounded, because the two servers get each command at different moments."""


class Connection:
    """A client that keeps each value's type byte, which client libraries discard."""

    def __init__(self, stream) -> None:
        self.stream = stream

    def call(self, *command: str):
        return self.pipeline([command])[0]

    def pipeline(self, commands):
        self.stream.write(b"".join(pack(*map(str.encode, command)) for command in commands))
        self.stream.flush()
        return [self._read() for _ in commands]

    def _read(self):
        line = self.stream.readline()[:-2]
        assert line, "the server closed the connection"
        kind, size = line[:1], line[1:]
        if kind not in b"$=*%~" or size == b"-1":
            return line
        if kind in b"$=":
            return kind + self.stream.read(int(size) + 2)[:-2]
        return [kind, *(self._read() for _ in range(int(size) * (2 if kind == b"%" else 1)))]


@pytest.fixture(scope="module")
def connections(tmp_path_factory):
    """A connection to Redis, and one to Plait."""
    if not shutil.which("micromamba"):
        pytest.skip("micromamba is needed to install Redis 8.8")
    servers.install_peer()
    with ExitStack() as stack:
        connections = []
        for start, port in zip((servers.start_peer, servers.start_plait), free_ports(2), strict=True):
            start(stack.enter_context(Processes(tmp_path_factory.mktemp("redis") / "server")), port)
            connected = stack.enter_context(socket.create_connection((servers.HOST, port), timeout=30))
            connections.append(Connection(stack.enter_context(connected.makefile("rwb"))))
        yield connections


def comparable(reply):
    """Round times, and drop the sizes of Redis's data structures."""
    if not isinstance(reply, list):
        return reply
    values = [
        b"?" if name in NOT_COMPARED else _rounded(value) if name in TIMES else comparable(value)
        for name, value in zip([b"", *(v if isinstance(v, bytes) else b"" for v in reply)], reply, strict=False)
    ]
    # Pending entries and claimed entries end with a time and a delivery count.
    if len(values) in (4, 5) and all(value[:1] == b":" for value in values[-2:]) and b"-" in values[1]:
        values[-2] = _rounded(values[-2])
    return values


def _rounded(value: bytes):
    """Turn a duration or a timestamp into a multiple of IDLE_MS."""
    if (ms := int(value[1:])) < 0:
        return value
    return round(min(ms, abs(time.time() * 1000 - ms)) / IDLE_MS)


def mismatch(connections, commands: list[Command]) -> tuple[int, object, object] | None:
    """Return the index of the first command whose replies differ, and the replies of Redis and Plait."""
    for index, command in enumerate([("FLUSHALL",), *commands], -1):
        expected, actual = (comparable(connection.call(*command)) for connection in connections)
        if expected != actual:
            return index, expected, actual
    return None


def shortened(connections, commands: list[Command]) -> list[Command]:
    """Remove commands while the last one still gives the first mismatch."""
    for size in (16, 4, 1):
        for at in reversed(range(0, len(commands) - size, size)):
            shorter = commands[:at] + commands[at + size :]
            if (found := mismatch(connections, shorter)) and found[0] == len(shorter) - 1:
                commands = shorter
    return commands


@pytest.mark.parametrize("seed", range(2 * (HISTORIES or 15)))
def test_replies_match_redis(connections, seed):
    protocol, commands = 2 + seed % 2, history(seed)
    for connection in connections:
        connection.call("HELLO", str(protocol))
    if found := mismatch(connections, commands):
        commands = shortened(connections, commands[: found[0] + 1])
        _, expected, actual = mismatch(connections, commands) or found
        lines = [" ".join(word or '""' for word in command) for command in commands]
        pytest.fail("\n".join([f"HELLO {protocol}", *lines, f"Redis: {expected}", f"Plait: {actual}"]), False)


def string_commands(rng: random.Random) -> list[Command]:
    commands = []
    for n in range(1, 200):
        key, other, at = rng.choice("abc"), rng.choice("abc"), f"400000{rng.randint(1, 9)}000"
        value = rng.choice(["1", "-7", "0.5", "007", "x" * 100, str(2**63 - 1), str(-(2**63)), "inf", "1e2"])
        option = rng.choice(
            ["", "NX", "XX", "GET", "NX GET", "KEEPTTL", f"EXAT {at}", "PXAT 1", "PERSIST", "EX 0"]
        )
        # Exact in binary, because Redis's rounding errors depend on its platform's `long double`.
        small = rng.choice(["0.25", "-3", "x", "inf"])
        choices = [
            *(
                f"{name} {key}"
                for name in ["GET", "GETDEL", "STRLEN", "INCR", "DECR", "TYPE", "PERSIST", "EXPIRETIME", "XLEN"]
            ),
            *(f"{name} {key} {value}" for name in ["SET", "SETNX", "INCRBY", "DECRBY"]),
            *(f"{name} {key} {other}" for name in ["MGET", "DEL", "EXISTS"]),
            *(f"{name} {key} {value} {other} 2" for name in ["MSET", "MSETNX"]),
            *[f"SET {key} {value} {option}"] * 4,
            f"GETEX {key} {option}",
            f"INCRBYFLOAT float {small}",
            f"EXPIREAT {key} {at} {rng.choice(['', '', 'NX', 'XX', 'GT', 'LT'])}",
            f"XADD {key} {n}-0 n 1",
            f"PUBLISH {key} m",
            "DBSIZE",
        ]
        commands.append(tuple(rng.choice(choices).split()))
    return commands


@pytest.mark.parametrize("generate", [overlapping_commands, string_commands])
@pytest.mark.parametrize("seed", range(HISTORIES or 15))
def test_pipelines_match_redis(connections, seed, generate):
    commands = generate(random.Random(seed))
    sent = [("HELLO", "2"), ("FLUSHALL",), *([("MULTI",), *commands, ("EXEC",)] if seed % 2 else commands)]
    expected, actual = (connection.pipeline(sent)[2:] for connection in connections)
    if seed % 2:
        assert actual[:-1] == expected[:-1]
        expected, actual = expected[-1][1:], actual[-1][1:]
    assert list(zip(commands, actual, strict=True)) == list(zip(commands, expected, strict=True))


def plain(reply):
    """Drop the type bytes of a RESP2 reply."""
    if isinstance(reply, list):
        return list(map(plain, reply[1:]))
    if reply[:1] == b":":
        return int(reply[1:])
    return None if reply == b"*-1" else reply[1:]


def test_the_model_of_concurrent_histories_matches_redis(connections):
    redis, _ = connections
    redis.pipeline([("HELLO", "2"), ("FLUSHALL",), *SET_UP])
    rng = random.Random(0)
    commands = Commands(rng)
    states = {COUNTERS: Counters(), **dict.fromkeys(STREAMS, Stream())}
    for _ in range(3_000):
        key = rng.choice(list(states))
        command = commands.draw(key)
        words = [word.decode() if isinstance(word, bytes) else str(word) for word in commands.words(key, command)]
        states[key], expected = states[key].run(*command)
        assert commands.reply(key, command, plain(redis.call(*words))) == expected, words
