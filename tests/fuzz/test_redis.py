"""Fuzz the Redis parser and session: any input is answered or closes the connection, in bounded memory."""

from collections import deque

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gateways.redis import clients, server_info
from gateways.redis.limits import LINE_BYTES_MAX
from gateways.redis.parser import Parser, ProtocolError
from tests.unit.gateways.redis.scripted import Scripted, pack

PIECES = st.sampled_from([b"\r\n", b"\n", b"\r", b"*1", b"$1", b"$0", b"-", b"9" * 19, b'"', b"'", b"\\", b" "])
ARGUMENTS = st.lists(PIECES | st.binary(max_size=5), max_size=3).map(b"".join)
COMMANDS = st.lists(st.lists(ARGUMENTS, min_size=1, max_size=4), min_size=1, max_size=4)
EDITS = st.lists(st.tuples(st.integers(0, 200), st.integers(0, 3), ARGUMENTS), max_size=3)
HANDLERS = clients.HANDLERS | server_info.HANDLERS
WORDS = st.sampled_from([b"ID", b"TYPE", b"SKIPME", b"no", b"1", b"normal", b"lib-name", b"*", b"[", b"client"])


def parse(data, size):
    parser, commands = Parser(), deque()
    try:
        for start in range(0, len(data), size):
            parser.feed(data[start : start + size], commands)
    except ProtocolError as error:
        return list(commands), str(error)
    return list(commands), parser.pending_bytes


@given(COMMANDS, st.integers(1, 300))
def test_commands_survive_any_split(commands, size):
    parsed, pending_bytes = parse(b"".join(pack(*each) for each in commands), size)
    assert ([args for args, _ in parsed], pending_bytes) == (commands, 0)


@settings(max_examples=300)
@given(COMMANDS, EDITS, st.integers(2, 300))
def test_damaged_input_parses_the_same_whole_and_byte_by_byte(commands, edits, size):
    data = bytearray(b"".join(pack(*each) for each in commands))
    for position, length, replacement in edits:
        data[position % (len(data) + 1) : position % (len(data) + 1) + length] = replacement
    assert parse(bytes(data), size) == parse(bytes(data), 1)


@settings(max_examples=200)
@given(st.sampled_from(sorted(HANDLERS)), st.lists(WORDS | ARGUMENTS, max_size=4), st.binary(max_size=20))
def test_any_arguments_get_a_reply(name, args, noise):
    test = Scripted(HANDLERS)
    test.session.receive(pack(*name.encode().split(), *args) + noise)
    test.driver.on_internal_error.assert_not_called()
    assert test.output()


@pytest.mark.parametrize(
    ("line", "args"),
    [
        (b"  a\tb  \r\n", [b"a", b"b"]),
        (rb"""a "b \x41\n\"" '' c'd\' \n' """ + b"\n", [b"a", b'b A\n"', b"", rb"cd' \n"]),
    ],
)
def test_inline_commands(line, args):
    assert [each for each, _ in parse(b"\r\n*0\r\n*-1\r\n" + line, 3)[0]] == [args]


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b'a "b\n', "unbalanced quotes"),
        (b'a "b"c\n', "unbalanced quotes"),
        (b"*2000000\r\n", "invalid multibulk length"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$100000000\r\n", "invalid bulk length"),
        (b"*1\r\n:1\r\n", "expected '$', got ':'"),
        (b"*1\r\n$1\r\nabc\r\n", "longer than its length"),
        pytest.param(b"a" * (LINE_BYTES_MAX + 1), "too big inline request", id="long line"),
    ],
)
def test_invalid_input_is_refused(data, error):
    assert error in parse(data, 1000)[1]
