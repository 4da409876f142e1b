"""Peer traffic saved from the releases still decodes, and positional layouts keep their order."""

from __future__ import annotations

import cbor2
import pytest

from tests.compat import internals
from tests.compat.processes import RELEASES
from tests.compat.recorded import keeps_field_order, load, missing

PEERS = {release: load(release, "peers") for release in RELEASES}
EXTENSIBLE_RPCS = {"5"}
"""Requests in which a released node ignores appended fields."""


@pytest.mark.parametrize(
    ("release", "name"), [(each, name) for each in RELEASES for name in PEERS[each]["frames"]]
)
def test_frame_round_trips(release, name):
    frame = bytes.fromhex(PEERS[release]["frames"][name])
    encoded = internals.reencode_frame(frame)
    if name.startswith("handshake"):  # the order of its map of extras is free
        assert cbor2.loads(encoded[6:]) == cbor2.loads(frame[6:])
    else:
        assert encoded == frame


@pytest.mark.parametrize(("release", "tag"), [(each, tag) for each in RELEASES for tag in PEERS[each]["rpcs"]])
def test_rpc_encodes_to_the_same_bytes(release, tag):
    request, response = cbor2.loads(bytes.fromhex(PEERS[release]["rpcs"][tag]))
    fields, payload = internals.reencode_request(int(tag), *request)
    if tag in EXTENSIBLE_RPCS:
        fields = fields[: len(request[0])]
    assert cbor2.dumps([fields, payload]) == cbor2.dumps(request)
    assert cbor2.dumps(internals.reencode_response(int(tag), *response)) == cbor2.dumps(response)


@pytest.mark.parametrize("release", RELEASES)
def test_tags_and_positional_fields_keep_their_order(release):
    orders = internals.field_orders()
    for name, old in PEERS[release]["field orders"].items():
        assert keeps_field_order(old, orders[name]), name


@pytest.mark.parametrize("release", RELEASES)
def test_fields_sent_by_name_keep_their_names(release):
    assert missing(PEERS[release]["field names"], internals.field_names()) == []
