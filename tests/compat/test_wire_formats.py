"""Peer traffic saved from the last release still decodes, and positional layouts keep their order.

The layouts include the commands in the logs. Every release has passed this test against those before it, so the
last one's layouts begin with those of all earlier ones, and thus protect their logs too.
"""

from __future__ import annotations

import cbor2
import pytest

from tests.compat import internals
from tests.compat.processes import RELEASES
from tests.compat.recorded import keeps_field_order, load, missing

PEERS = load(RELEASES[-1], "peers")
REMOVED = {"rpc 260", *(f"client request {kind}" for kind in (170, 171, 172, 173, 175, 176))}
"""The release sends these only for backups of clusters before 0.3. No log holds them."""
ENCODED_BY_HAND = {"rpc 261"}
"""Its class has lost a field that is still sent. test_operations.py pins its bytes."""
EXTENSIBLE_RPCS = {"5"}
"""Requests in which a released node ignores appended fields."""


@pytest.mark.parametrize("name", PEERS["frames"])
def test_frame_round_trips(name):
    frame = bytes.fromhex(PEERS["frames"][name])
    encoded = internals.reencode_frame(frame)
    if name.startswith("handshake"):  # the order of its map of extras is free
        assert cbor2.loads(encoded[6:]) == cbor2.loads(frame[6:])
    else:
        assert encoded == frame


@pytest.mark.parametrize("tag", PEERS["rpcs"])
def test_rpc_encodes_to_the_same_bytes(tag):
    request, response = cbor2.loads(bytes.fromhex(PEERS["rpcs"][tag]))
    fields, payload = internals.reencode_request(int(tag), *request)
    if tag in EXTENSIBLE_RPCS:
        fields = fields[: len(request[0])]
    assert cbor2.dumps([fields, payload]) == cbor2.dumps(request)
    assert cbor2.dumps(internals.reencode_response(int(tag), *response)) == cbor2.dumps(response)


def test_tags_and_positional_fields_keep_their_order():
    orders = internals.field_orders()
    for name, old in PEERS["field orders"].items():
        if name in REMOVED:
            assert name not in orders, "do not reuse a tag"
        elif name not in ENCODED_BY_HAND:
            assert keeps_field_order(old, orders[name]), name


def test_fields_sent_by_name_keep_their_names():
    assert missing(PEERS["field names"], internals.field_names()) == []
