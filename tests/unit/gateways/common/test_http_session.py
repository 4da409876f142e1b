from unittest.mock import Mock

import pytest

from gateways.common.http.messages import HttpResponse
from plait.wire.errors import TimedOut, Unavailable
from tests.unit.gateways.common.scripted_http import ScriptedHttp, chunked, ok, post

CLOSE = b"Connection: close\r\n"
EMPTY = HttpResponse(200, b"", b"")


def test_target_and_repeated_headers_are_kept():
    test = ScriptedHttp()
    test.send(b"GET /a%20b?x=%2F HTTP/1.1\r\nX-A: 1 \r\nx-a:  2  3\r\n\r\n", 1)
    assert (test.requests[0].target, test.requests[0].headers) == (b"/a%20b?x=%2F", {b"x-a": b"1,2  3"})


def test_trailers_do_not_become_headers():
    test = ScriptedHttp()
    assert test.send(chunked(b"a")[:-2] + b"Authorization: x\r\n\r\n") == ok(b"a")
    assert b"authorization" not in test.requests[0].headers


def test_continue_is_sent_once_and_after_earlier_responses():
    test = ScriptedHttp(hold=True)
    assert test.send(post() + post(b"ab", b"Expect: 100-Continue\r\n")[:-2]) == b""
    test.requests[0].respond(EMPTY)
    assert test.output() == ok() + b"HTTP/1.1 100 Continue\r\n\r\n"
    assert test.send(b"ab", 1) == b""
    assert test.requests[1].body == b"ab"


@pytest.mark.parametrize(
    ("data", "response", "closes"),
    [
        (post(b"a", CLOSE) + post(b"b"), ok(b"a", CLOSE), True),
        (b"GET / HTTP/1.0\r\n\r\n", ok(b"", CLOSE), True),
        (b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n", ok(b"", b"Connection: keep-alive\r\n"), False),
        (post(b"a").replace(b"POST", b"HEAD"), ok(b"a")[:-1], False),
    ],
)
def test_keep_alive(data, response, closes):
    test = ScriptedHttp()
    assert (test.send(data), test.session.closing) == (response, closes)


REFUSED = {
    "not http": (b"\x16\x03\x01\x02\x00", 400),
    "two lengths": (post(b"a", b"Content-Length: 2\r\n"), 400),
    "length and chunks": (post(b"a", b"Transfer-Encoding: chunked\r\n"), 400),
    "declared length": (post(bytes(1001))[:-1001], 413),
    "chunks": (chunked(bytes(600), bytes(600)), 413),
    "url": (b"GET /" + b"a" * 70_000, 414),
    "header count": (post(b"", b"a: b\r\n" * 200), 431),
    "endless header": (b"GET / HTTP/1.1\r\na: " + b"b" * 140_000, 431),
    "endless chunk extension": (chunked()[:-5] + b"1;" + b"b" * 140_000, 431),
    "gzip": (chunked().replace(b"chunked", b"gzip, chunked"), 501),
    "connect": (b"CONNECT localhost:1 HTTP/1.1\r\n\r\n", 501),
}


@pytest.mark.parametrize("case", REFUSED)
def test_a_bad_request_is_refused_after_earlier_responses(case):
    test, (data, status) = ScriptedHttp(), REFUSED[case]
    assert test.send(post(b"a") + data, 4096).startswith(ok(b"a") + b"HTTP/1.1 %d " % status)
    assert (test.session.closing, test.session.buffered_bytes, len(test.requests)) == (True, 0, 1)


def test_reading_pauses_only_when_a_second_request_begins():
    test = ScriptedHttp(hold=True)
    test.send(post())
    assert not test.session.reading_paused
    assert test.session.heartbeat_timeout_s == 0
    test.send(post()[:5])
    assert test.session.reading_paused
    test.requests[0].respond(EMPTY)
    test.driver.reading_resumed.assert_called_once()


def test_requests_wait_while_the_client_does_not_read():
    test = ScriptedHttp(outbox_bytes_high=100, outbox_bytes_low=50)
    test.session.receive(post(bytes(200)) * 3)
    assert (len(test.requests), test.session.reading_paused) == (1, True)
    assert test.output() == ok(bytes(200)) * 3
    assert not test.session.reading_paused


def test_a_disconnect_cancels_the_request():
    test = ScriptedHttp(hold=True)
    test.send(post() + post())
    test.requests[0].cancel = cancel = Mock()
    test.session.close()
    test.requests[0].respond(EMPTY)
    cancel.assert_called_once()
    assert (test.output(), len(test.requests)) == (b"", 1)


@pytest.mark.parametrize(("long_poll", "status"), [(False, b"200"), (True, b"503")])
def test_shutdown_waits_for_a_request_unless_it_is_a_long_poll(long_poll, status):
    test = ScriptedHttp(hold=True)
    test.send(post())
    test.requests[0].long_poll = long_poll
    test.session.finish(Unavailable("stopping"))
    test.requests[0].respond(EMPTY)
    output = test.output()
    assert (output.split()[1], output.count(CLOSE), test.session.closing) == (status, 1, True)


@pytest.mark.parametrize(("unfinished", "response"), [(b"", b""), (b"POST", b"HTTP/1.1 408")])
def test_a_timeout_is_reported_only_within_a_request(unfinished, response):
    test = ScriptedHttp()
    test.send(post() + unfinished)
    test.session.end(TimedOut("too slow"))
    assert (test.output()[:12], test.session.closing) == (response, True)
