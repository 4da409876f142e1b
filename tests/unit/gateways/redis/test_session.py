"""Order, backpressure and closing of a Redis session."""

import pytest

from gateways.redis import limits
from gateways.redis.errors import RedisError
from gateways.redis.replies import NULL_ARRAY, OK, Pairs, Push, Several, Verbatim, encode
from plait.wire.errors import Unavailable
from tests.unit.gateways.redis.scripted import Scripted, pack


def test_only_consecutive_pipelined_commands_overlap_and_replies_keep_their_order():
    test = Scripted()
    test.session.receive(b"XADD a\nXADD a\nREAD\nREAD\nNOPE\nXADD a\n")
    test.started[1].resolve(1)
    assert (len(test.started), test.output()) == (2, b"")
    test.started[0].resolve(0)
    assert (len(test.started), test.output()) == (3, b":0\r\n:1\r\n")
    test.started[2].resolve(2)
    test.started[3].resolve(3)
    assert (len(test.started), test.output()) == (5, b":2\r\n:3\r\n-ERR unknown command 'NOPE'\r\n")


@pytest.mark.parametrize(("command", "abandoned"), [(b"BLOCK\n", True), (b"XADD a\n", False)])
def test_disconnect_cancels_only_blocking_commands(command, abandoned):
    test = Scripted()
    test.session.receive(command)
    test.session.close()
    assert test.started[0].abandoned == abandoned


def test_unblock_replies_once_and_starts_the_next_command():
    test = Scripted()
    test.session.receive(b"BLOCK\nREAD\n")
    assert test.session.unblock(NULL_ARRAY)
    assert not test.session.unblock(NULL_ARRAY)
    test.started[0].resolve(b"late")
    assert (test.started[0].abandoned, len(test.started), test.output()) == (True, 2, b"*-1\r\n")


def test_shutdown_waits_for_writes_and_starts_nothing_more():
    test = Scripted()
    test.session.receive(b"XADD a\nREAD\n")
    test.session.finish(Unavailable("stopping"))
    assert not test.session.closing
    test.started[0].resolve(OK)
    assert (len(test.started), test.output(), test.session.closing) == (1, b"+OK\r\n", True)


def test_shutdown_sends_no_error_that_a_command_on_its_way_could_take_for_its_reply():
    test = Scripted()
    test.session.end(Unavailable("stopping"))
    assert (test.output(), test.session.closing) == (b"", True)


def test_protocol_error_follows_the_earlier_replies():
    test = Scripted()
    test.session.receive(b"READ\n*x\r\nREAD\n")
    test.started[0].resolve(OK)
    assert test.output() == b"+OK\r\n-ERR Protocol error: invalid multibulk length\r\n"
    assert test.session.closing


def test_input_is_read_ahead_up_to_a_limit_while_too_many_commands_wait():
    test = Scripted()
    test.session.receive(b"READ\n" * (limits.COMMANDS_MAX + 1))
    test.session.receive(b"\n" * limits.READ_AHEAD_BYTES_MIN)
    assert not test.session.reading_paused
    test.session.node.pressure.memory_percent = limits.READ_AHEAD_MEMORY_PERCENT
    test.session.receive(b"\n")
    assert test.session.reading_paused
    test.session.disconnect()
    assert test.session.node.pressure.request_memory_bytes == 0


def test_connections_share_the_memory_of_a_small_node():
    test = Scripted()
    budget = test.session.node.pressure.input
    budget.memory_bytes_max, budget.held_bytes = 8 << 20, 1 << 20  # other connections hold the whole share
    for _ in range(10):
        test.session.receive(pack(b"XADD", b"a", bytes(1 << 20)))
        if test.session.reading_paused:
            break
    assert (len(test.started), budget.unparsed_bytes >> 20) == (1, 3)


async def test_parsing_waits_while_a_pipeline_arrives_quickly():
    test = Scripted()
    session, chunk = test.session, pack(b"XADD", b"a", bytes(limits.ARRIVING_BYTES))
    session.receive(b"READ\n" * (limits.COMMANDS_MAX + 1))
    session.receive(chunk)
    arriving = [chunk] * 3

    async def sleep_ms(duration_ms):
        assert session.node.pressure.input.unparsed_bytes == (4 - len(arriving)) * len(chunk)
        if arriving:
            session.receive(arriving.pop())

    session.env.clock.sleep_ms = sleep_ms
    test.started[0].resolve(OK)
    await session.node.tasks.spawn.call_args.args[1]()
    assert (arriving, session.node.pressure.input.unparsed_bytes) == ([], 3 * len(chunk))


def test_commands_wait_while_the_client_does_not_read():
    test = Scripted()
    test.session.receive(b"READ\nREAD\n")
    test.started[0].resolve(bytes(5 << 20))
    assert (len(test.started), test.session.reading_paused) == (1, False)
    test.output()
    assert (len(test.started), test.session.reading_paused) == (2, False)


def test_input_before_login_is_limited():
    test = Scripted(login_required=True)
    test.session.receive(b"READ\n*1\r\n$1000000\r\n")
    for _ in range(6):
        test.session.receive(bytes(4096))
    assert test.output().split(b"\r\n")[:2] == [
        b"-NOAUTH Authentication required.",
        b"-ERR Protocol error: unauthenticated bulk length",
    ]
    assert test.session.closing


@pytest.mark.parametrize("start", [b"POST / HTTP/1.1\r\n", b"PUT / HTTP/1.1\r\nHost: localhost\r\n"])
def test_http_request_closes_the_connection_before_its_body_runs(start):
    test = Scripted()
    test.session.receive(start + b"\r\nXADD\r\n")
    assert (test.started, test.session.closing) == ([], True)


@pytest.mark.parametrize(
    ("reply", "resp2", "resp3"),
    [
        (None, "$-1 ", "_ "),
        ({"a": [1]}, "*2 $1 a *1 :1 ", "%1 $1 a *1 :1 "),
        (Pairs([(b"a", [])]), "*1 *2 $1 a *0 ", "%1 $1 a *0 "),
        (Several([Push([1]), OK]), "*1 :1 +OK ", ">1 :1 +OK "),
        (Verbatim("é"), "$2 é ", "=6 txt:é "),
    ],
)
def test_encoding(reply, resp2, resp3):
    assert [encode(reply, each).decode().replace("\r\n", " ") for each in (2, 3)] == [resp2, resp3]


def test_error_text_cannot_become_a_second_reply():
    assert encode(RedisError("a\r\n+OK"), 2) == b"-ERR a  +OK\r\n"
