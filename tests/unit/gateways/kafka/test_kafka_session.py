"""Request order, backpressure and closing."""

import pytest

from gateways.kafka import limits
from gateways.kafka.errors import Code, Scope, code_of
from gateways.kafka.schema import Api
from plait.wire import errors
from tests.integration.kafka.raw import encode_request
from tests.unit.gateways.kafka.scripted import Scripted

WRITE = Api(0, "Write", "0", flexible=None, request="data records", response="data records", pipelined=True)
POLL = Api(1, "Poll", "0", flexible=None, request="", response="error_code int16", scope=Scope.GROUP)


def session_with(*apis, data=b""):
    """Send one request of each API, with its position as the correlation id."""
    test = Scripted([WRITE, POLL])
    for number, api in enumerate(apis):
        test.session.receive(encode_request(api, 0, {"data": data} if api is WRITE else {}, number))
    return test


def answered(test):
    return [number for number, _ in test.responses()]


def test_only_pipelined_requests_overlap_and_responses_keep_their_order():
    test = session_with(WRITE, WRITE, WRITE, POLL, WRITE)
    test.answer(2, {})
    test.answer(1, None)
    assert (len(test.started), answered(test)) == (3, [])
    test.answer(0, {})
    assert (len(test.started), answered(test)) == (4, [0, 2])
    test.answer(3, {})
    assert (len(test.started), answered(test)) == (5, [3])


@pytest.mark.parametrize(("count", "size"), [(limits.REQUESTS_MAX + 1, 0), (1, limits.HELD_BYTES_MAX)])
def test_reading_pauses_while_too_much_is_unanswered(count, size):
    test = session_with(*[WRITE] * count, data=bytes(size))
    assert test.session.reading_paused
    test.answer(0, {})
    assert not test.session.reading_paused
    test.driver.reading_resumed.assert_called_once()


def test_no_request_starts_until_the_client_reads_its_responses():
    test = session_with(WRITE, POLL)
    test.answer(0, {"data": bytes(5 << 20)})
    assert (len(test.started), test.session.reading_paused) == (1, False)
    assert answered(test) == [0]
    assert (len(test.started), test.session.reading_paused) == (2, False)


def test_a_disconnect_abandons_a_long_poll():
    test = session_with(POLL)
    assert not test.session.reading_paused
    test.session.close()
    assert test.started[0][1].abandoned


def test_shutdown_waits_for_pipelined_requests_only():
    writing, polling = session_with(WRITE, POLL), session_with(POLL)
    for test in (writing, polling):
        test.session.finish(errors.Unavailable("stopping"))
    assert (writing.session.closing, polling.session.closing) == (False, True)
    writing.answer(0, {})
    assert (writing.session.closing, len(writing.started), answered(writing)) == (True, 1, [0])


def test_an_error_is_reported_if_the_response_has_a_field_for_it():
    test = session_with(POLL, WRITE)
    test.started[0][1].reject(errors.NotLeader("moved"))
    assert test.responses() == [(0, Code.NOT_COORDINATOR.to_bytes(2))]
    test.started[1][1].reject(errors.NotLeader("moved"))
    assert test.session.closing
    test.driver.on_internal_error.assert_not_called()


def test_a_response_with_an_unknown_field_is_an_internal_error():
    test = session_with(POLL)
    test.answer(0, {"eror_code": 1})
    test.driver.on_internal_error.assert_called_once()
    assert test.session.closing


@pytest.mark.parametrize("scope", [Scope.TOPIC, Scope.GROUP, Scope.TRANSACTION])
def test_transient_errors_get_codes_that_every_client_retries(scope):
    kinds = [errors.NotLeader, errors.Unavailable, errors.OutcomeUnknown, errors.TimedOut, errors.Overloaded]
    codes = {code_of(kind(""), scope) for kind in [*kinds, errors.StorageFull, errors.Closed]}
    assert codes <= ({6, 7, 56} if scope is Scope.TOPIC else {15, 16})
