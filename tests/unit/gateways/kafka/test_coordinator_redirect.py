"""A slow host refuses one request with NOT_COORDINATOR, if the client has a better node to go to."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from gateways.kafka.coordinator_redirect import REDIRECTED, redirect_or_answer
from gateways.kafka.errors import Code
from gateways.kafka.frames import decode_request
from gateways.kafka.handlers import HANDLERS
from gateways.kafka.session import Request
from tests.integration.kafka.raw import encode_request

APIS = {api.name: api for api in HANDLERS}
OWN, OTHER, UNLISTED = 1, 2, 3
COMMIT = {"topics": [{"name": "events", "partitions": [{"partition_index": 4}]}]}
BODIES = {
    "ConsumerGroupHeartbeat": {"member_epoch": 3},
    "ShareGroupHeartbeat": {"member_epoch": 3},
    "OffsetCommit": COMMIT,
    "TxnOffsetCommit": COMMIT,
}


def request_of(name, body, coordinator=OTHER):
    api, session = APIS[name], Mock(should_move=True)
    topology = session.broker.topology
    topology.node_id = OWN
    topology.coordinator.return_value = coordinator
    topology.endpoints.return_value = [SimpleNamespace(node_id=OWN), SimpleNamespace(node_id=OTHER)]
    request = Request(session, api, api.versions[-1], 0, 0)
    frame = memoryview(encode_request(api, request.version, body))[4:]
    _, request.body = decode_request(api, request.version, frame)
    return request


def answer(request):
    return redirect_or_answer(lambda _: "served", request)


@pytest.mark.parametrize("name", REDIRECTED)
def test_one_request_is_refused(name):
    request = request_of(name, BODIES.get(name, {}))
    response = answer(request)
    assert request.encode(response)
    result = response["topics"][0]["partitions"][0] if "topics" in response else response
    assert result["error_code"] == Code.NOT_COORDINATOR
    assert answer(request) == "served"


@pytest.mark.parametrize(
    ("name", "body", "coordinator"),
    [
        ("Heartbeat", {}, OWN),
        ("Heartbeat", {}, UNLISTED),
        ("ConsumerGroupHeartbeat", {"member_epoch": -1}, OTHER),
        ("OffsetCommit", COMMIT | {"generation_id_or_member_epoch": 2}, OTHER),
    ],
)
def test_a_request_is_served_if_a_refusal_would_only_harm(name, body, coordinator):
    assert answer(request_of(name, body, coordinator)) == "served"
