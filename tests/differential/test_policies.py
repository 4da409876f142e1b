"""Runs the policy scenarios on RabbitMQ 4.2. tests/integration/amqp/test_policies.py runs them on Plait."""

from __future__ import annotations

import json
import os
import warnings
from base64 import b64encode
from contextlib import closing
from functools import partial
from http.client import HTTPConnection

import pika
import pytest

from cluster.policies.policy import IMPORTED_KEYS, KEYS, NATIVE, Policy, check_policy
from plait.wire.errors import SettingInvalid
from tests.integration.amqp.broker import wait_until
from tests.integration.amqp.policy_scenarios import SCENARIOS, Host

pytestmark = pytest.mark.verify
KEYS_SINCE_4_3 = {"delayed-retry-type", "delayed-retry-min", "delayed-retry-max"}
RABBITMQ_KEYS = KEYS.keys() - NATIVE.keys() - KEYS_SINCE_4_3 | {"overflow"}
VALUES = (-1, 0, 1, 2, 16, 1.5, True, "", "7D", "lazy", "balanced", "drop-head", "at-least-once")


class Api:
    def __init__(self, port):
        self._port, self.vhost = port, f"policies-{os.urandom(6).hex()}"

    def request(self, method, path, body=None):
        headers = {
            "Content-Type": "application/json",
            "Authorization": f"Basic {b64encode(b'guest:guest').decode()}",
        }
        with closing(HTTPConnection("127.0.0.1", self._port)) as connection:
            connection.request(method, f"/api/{path}", body and json.dumps(body), headers)
            response = connection.getresponse()
            return response.status < 300, json.loads(response.read() or "null")

    def accepts(self, name, pattern, definition, *, apply_to="all", priority=0, operator=False):
        body = {"pattern": pattern, "definition": definition, "apply-to": apply_to, "priority": priority}
        return self.request("PUT", f"{'operator-' * operator}policies/{self.vhost}/{name}", body)[0]

    def set_policy(self, *arguments, **options):
        assert self.accepts(*arguments, **options)

    def delete_policy(self, name):
        assert self.request("DELETE", f"policies/{self.vhost}/{name}")[0]


@pytest.fixture
def api(ports):
    opened = Api(ports[1])
    assert opened.request("PUT", f"vhosts/{opened.vhost}")[0]
    yield opened
    opened.request("DELETE", f"vhosts/{opened.vhost}")


@pytest.fixture
def host(ports, api):
    parameters = pika.ConnectionParameters("127.0.0.1", ports[0], api.vhost)
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        connection = pika.BlockingConnection(parameters)
    with connection:
        yield Host(connection, api.set_policy, api.delete_policy)


def is_valid(policy):
    try:
        check_policy(policy)
    except SettingInvalid:
        return False
    return IMPORTED_KEYS.keys().isdisjoint(policy.definition)  # which only an import accepts


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_rabbitmq_gives_the_expected_outcome(host, scenario):
    SCENARIOS[scenario](host)


@pytest.mark.parametrize("operator", [False, True])
def test_the_same_definitions_are_valid(api, operator):
    definitions = [{key: value} for key in (*RABBITMQ_KEYS, "max-priority") for value in VALUES]
    differing = [
        each
        for each in definitions
        if api.accepts("p", "q", each, operator=operator) != is_valid(Policy("p", "q", "all", 0, each, operator))
    ]
    assert differing == []


def test_a_streams_policy_wins_over_a_lower_argument(host):
    host.set_policy("p", "^kept$", {"max-length-bytes": 1_000_000})

    def first_message(name):
        with host.connection.channel() as channel:
            channel.basic_qos(prefetch_count=1)
            return next(channel.consume(name, arguments={"x-stream-offset": "first"}, inactivity_timeout=1))[2]

    for name in ("kept", "trimmed"):
        host.declare(name, "stream", {"x-max-length-bytes": 5_000, "x-stream-max-segment-size-bytes": 1_000})
        host.fill(name, 200)
    wait_until(lambda: first_message("trimmed") not in (None, b"0"))
    assert wait_until(lambda: first_message("kept")) == b"0"


def test_each_key_matches_the_same_queue_types(api, host):
    expected = {}
    for key in RABBITMQ_KEYS - {"expires", *IMPORTED_KEYS}:
        candidates = (Policy(key, f"^{key}[.]", definition={key: value}) for value in reversed(VALUES))
        policy = next(filter(is_valid, candidates))
        api.set_policy(key, policy.pattern, policy.definition)
        for queue_type in ("classic", "quorum", "stream"):
            host.declare(f"{key}.{queue_type}", queue_type)
            expected[f"{key}.{queue_type}"] = key if queue_type in policy.targets else None
    listing = partial(api.request, "GET", f"queues/{api.vhost}")
    assert wait_until(lambda: {each["name"]: each.get("policy") for each in listing()[1]} == expected)
