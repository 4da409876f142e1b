"""Each request has one number and one handler."""

import pytest

from gateways.native.handlers.declaration import handles
from gateways.native.handlers.table import HANDLERS
from plait.wire.native.declaration import Request, request
from plait.wire.native.parser import REQUESTS
from plait.wire.native.requests.core import Ping


def test_every_request_has_a_handler():
    assert HANDLERS.keys() == REQUESTS.keys()


def test_a_taken_number_is_refused():
    with pytest.raises(ValueError, match="PONG cannot have request number 5, which is PING"):
        request(Ping.KIND, "PONG")(type("Pong", (Request,), {}))


def test_a_second_handler_is_refused():
    with pytest.raises(ValueError, match="Ping already has a handler"):
        handles(Ping)(lambda session, request, payload: None)
