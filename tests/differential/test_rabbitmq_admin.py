"""Seeded histories of requests to the management API, on RabbitMQ 4.2 and Plait, beside running clients.

After each step both must agree on the status, the definitions, the clients that still work, and the messages.
Password hashes are left out, because each has a random salt.
"""

from __future__ import annotations

import json
import time
from base64 import b64encode
from contextlib import closing, suppress
from dataclasses import replace
from hashlib import sha256
from random import Random
from urllib.parse import quote

import pytest
from pika.exceptions import AMQPError

from tests.differential.histories import AGREE_S, HISTORIES
from tests.integration.amqp.broker import running_broker
from tests.integration.amqp.management_scenarios import EVERYTHING, Api
from tests.integration.amqp.test_management import FLAGS, api_of
from tests.integration.auth.logins import ADMIN, password_flags

pytestmark = pytest.mark.verify
STEPS = 20
HOSTS = ["shop{}", "/shop{}", "shop{}.eu", "team/a {}", "é%2F+{}", "x" * 60 + "{}"]
ARGUMENTS = [
    {"x-queue-type": "classic", "x-queue-mode": "lazy", "x-max-length": 4},
    {"x-queue-type": "classic", "owner": {"team": ["é", 1.5, True]}},
    {"x-queue-type": "quorum", "x-quorum-initial-group-size": 3, "x-dead-letter-strategy": "at-most-once"},
    {"x-queue-type": "classic", "x-max-length": "many"},
]
EXPRESSIONS = ["", "^$", ".*", "^.*$", "(?i)^JOBS", "[[:digit:]]", r"o(?!b)", r"^(\w+\.?)+$", r"\Q.\E", "a)|(b"]
DEFINITIONS = [{"max-length": 2}, {"max-length": 1, "queue-mode": "lazy"}, {"delivery-limit": 9}, {"no": 1}]
FIELDS = {
    "vhosts": "name description tags metadata",
    "users": "name tags limits",
    "permissions": "user vhost configure write read",
    "parameters": "vhost component name value",
    "policies": "vhost name pattern apply-to priority definition",
    "queues": "vhost name durable auto_delete arguments",
    "exchanges": "vhost name type durable auto_delete internal arguments",
    "bindings": "vhost source destination destination_type routing_key arguments",
}


def path(*segments):
    return "/".join(quote(each, safe="") for each in segments)


class Side:
    """One broker. Each virtual host has a client that publishes to itself and consumes."""

    def __init__(self, api):
        self.api, self.clients, self.saved = api, {}, {"queues": []}

    def request(self, method, where, body=None):
        # The body of a refusal explains it to people; clients act on the status.
        return self.api.request(method, where, body)[0]

    def save(self):
        self.saved = self.api(200, "GET definitions")

    def load(self):
        """Known difference: beyond a queue limit, RabbitMQ imports no queue, and Plait those that fit.

        Plait imports all that it can after any failure, and programs written for its releases may rely on that.
        """
        for each in self.api(200, "GET vhost-limits"):
            self.request("DELETE", path("vhost-limits", each["vhost"], "max-queues"))
        for each in self.saved.get("parameters", ()):
            each["value"] = {key: value for key, value in dict(each["value"]).items() if key != "max-queues"}
        return self.request("POST", "definitions", self.saved)

    def purge_as_user(self, vhost, queue):
        try:
            with replace(self.api, vhost=path(vhost), login="app:long-enough").connect() as connection:
                return connection.channel().queue_purge(queue).method.message_count
        except AMQPError as error:
            return getattr(error, "reply_code", "refused")

    def publish(self, vhost, exchange, key, number):
        for copy in range(3):
            self.clients[vhost][0].basic_publish(exchange, key, f"{number}.{copy}")

    def connect(self, vhost):
        channel = replace(self.api, vhost=path(vhost)).connect(heartbeat=0).channel()
        channel.confirm_delivery()
        queue = channel.queue_declare("live", exclusive=True).method.queue
        self.clients[vhost] = channel, channel.consume(queue, auto_ack=True, inactivity_timeout=AGREE_S)

    def working_clients(self):
        for vhost, (channel, deliveries) in list(self.clients.items()):
            try:
                channel.basic_publish("", "live", b"ping", mandatory=True)
                assert next(deliveries)[2] == b"ping"
            except (AMQPError, StopIteration):
                del self.clients[vhost]
        return sorted(self.clients)

    def connect_user(self, vhost):
        self.user = replace(self.api, vhost=path(vhost), login="app:long-enough").connect(heartbeat=0)

    def user_is_connected(self):
        with suppress(AMQPError):
            self.user.channel().close()
        return self.user.is_open

    def definitions(self):
        """Rows are sorted, because RabbitMQ exports queues neither by name nor by age.

        The description of `/` is text for people, and Plait only adds fields to queues and hosts.

        Known difference: Plait exports no rows that would have no effect in it, namely an administrator's
        automatic permissions and the empty limits of a host whose last limit was deleted.
        """
        found, admin = self.api(200, "GET definitions"), self.api.login.partition(":")[0]
        return {
            section: sorted(
                (
                    {name: row[name] for name in names.split()}
                    for row in found[section]
                    if row.get("user", row.get("name")) not in (admin, "/") and row.get("value", True)
                ),
                key=lambda row: json.dumps(row, sort_keys=True),
            )
            for section, names in FIELDS.items()
        }

    def counts(self, queues):
        declared = ((name, self.clients[vhost][0].queue_declare(name, passive=True)) for vhost, name in queues)
        return [(name, each.method.message_count) for name, each in declared]

    def drain(self, vhost, queue):
        return [*iter(lambda: self.clients[vhost][0].basic_get(queue, auto_ack=True)[2], None)]

    def close(self):
        for channel, _ in self.clients.values():
            with suppress(AMQPError):
                channel.connection.close()
        found = self.definitions()
        for section in ("vhosts", "users", "queues"):
            for row in found[section]:
                self.request("DELETE", path(section, *["/"] * (section == "queues"), row["name"]))


def draw(random, number, hosts, queues, state):
    """Return a method of `Side` and its arguments."""
    pick = random.choice
    vhost, queue, exchange = pick(hosts), pick(queues), pick(["amq.fanout", "é/x"])
    stored = pick(state["queues"] or [{"vhost": "/", "name": "none"}])
    metadata = pick([{}, {"description": "<é>", "tags": "b, a"}, {"tags": ["z"], "default_queue_type": "quorum"}])
    kind, priority = pick(["policies", "policies", "operator-policies"]), pick([1, 2])
    policy = {"pattern": pick(EXPRESSIONS), "priority": priority, "definition": pick(DEFINITIONS)}
    policy["apply-to"] = pick(["all", "queues", "classic_queues"])
    binding = {"routing_key": pick(["", "a b~"]), "arguments": pick([{}, {"x": [1]}])}
    salt = random.randbytes(4)
    rehashed = {"password_hash": b64encode(salt + sha256(salt + b"long-enough").digest()).decode()}
    requests = [
        *[("PUT", path("vhosts", vhost), metadata)] * 2,
        ("DELETE", path("vhosts", vhost)),
        ("PUT", path("vhost-limits", vhost, "max-queues"), {"value": pick([-1, 3, "x"])}),
        ("PUT", path("vhost-limits", vhost, "max-connections"), {"value": pick([-1, 9])}),
        *[
            (
                "PUT",
                path("queues", pick([vhost, vhost, "/"]), queue),
                {"durable": True, "arguments": pick(ARGUMENTS)},
            )
        ]
        * 4,
        ("PUT", path("queues", vhost, f"untyped{number}"), {"durable": pick([True, False])}),
        ("DELETE", path("queues", vhost, queue)),
        ("PUT", path("exchanges", vhost, "é/x"), {"type": pick(["fanout", "topic"]), "arguments": {"x": 1}}),
        ("DELETE", path("exchanges", vhost, "é/x")),
        ("POST", path("bindings", stored["vhost"], "e", exchange, "q", stored["name"]), binding),
        *[("PUT", path(kind, vhost, f"p/{priority}"), policy)] * 4,
        ("DELETE", path(kind, vhost, f"p/{priority}")),
        (
            "PUT",
            "users/app",
            {"password": "long-enough", "tags": pick(["", "policymaker,monitoring", ["b", "a"]])},
        ),
        ("PUT", "users/app", pick([{"password": "another"}, {"password_hash": ""}, rehashed]) | {"tags": ""}),
        ("DELETE", "users/app"),
        *[("PUT", path("permissions", vhost, "app"), {right: pick(EXPRESSIONS) for right in EVERYTHING})] * 2,
    ]
    others = [
        *[("publish", stored["vhost"], pick(["", "", "amq.fanout"]), stored["name"], number)] * 4,
        *[("purge_as_user", stored["vhost"], stored["name"]), ("save",), ("load",)] * 2,
    ]
    return pick([*others, *(("request", *each) for each in requests)])


class History:
    def __init__(self, sides):
        self._sides, self.state, self.queues = sides, {}, []

    def both(self, method, *arguments, wait_s=0):
        deadline_s = time.monotonic() + wait_s
        while True:
            rabbitmq, plait = (getattr(side, method)(*arguments) for side in self._sides)
            # Both refuse, but RabbitMQ crashes while it words the refusal of a name beyond ASCII.
            if rabbitmq == 500 and plait in (400, 404):
                return plait
            if plait == rabbitmq or time.monotonic() >= deadline_s:
                assert plait == rabbitmq, (method, arguments)
                return plait
            time.sleep(0.02)

    def step(self, *action):
        print(*action)  # shown if the history fails
        result, before = self.both(*action), self.state
        self.state = self.both("definitions")
        if action[0] == "request" and result >= 400:
            assert self.state == before, "a refused request has changed something"
        hosts = {"/", *(each["name"] for each in self.state["vhosts"])}
        for vhost in hosts - {*self.both("working_clients", wait_s=AGREE_S)}:
            self.both("connect", vhost)
        self.both("user_is_connected", wait_s=AGREE_S)
        self.queues = [(each["vhost"], each["name"]) for each in self.state["queues"]]
        return self.state, self.both("counts", self.queues, wait_s=AGREE_S)


@pytest.fixture(scope="module")
def apis(ports, tmp_path_factory):
    folder = tmp_path_factory.mktemp("plait")
    with running_broker(folder, *FLAGS, *password_flags(folder)) as broker:
        yield Api(*reversed(ports)), api_of(broker, "{user}:{password}".format(**ADMIN))


@pytest.mark.parametrize("seed", range(HISTORIES or 10))
def test_administration_has_the_same_results(apis, seed):
    random = Random(seed)
    hosts = [each.format(seed) for each in random.sample(HOSTS[: random.choice([2, 6])], 2)]
    queues = ["jobs", f"shop{seed}.orders", "a/b c"]
    with closing(Side(apis[0])) as rabbitmq, closing(Side(apis[1])) as plait:
        history = History([rabbitmq, plait])
        history.both("request", "PUT", path("vhosts", hosts[0]))
        history.both("request", "PUT", "users/app", {"password": "long-enough", "tags": ""})
        history.both("request", "PUT", path("permissions", hosts[0], "app"), EVERYTHING)
        history.both("connect_user", hosts[0])
        history.step("request", "PUT", path("queues", hosts[0], "first.7"), {"durable": True})
        history.step("publish", hosts[0], "", "first.7", "first")
        history.both("save")
        for number in range(STEPS):
            action = draw(random, number, [hosts[0], *hosts], queues, history.state)
            outcome = history.step(*action)
            if action[0] != "publish" and random.random() < 0.3:
                assert history.step(*action) == outcome, "a repeated request has changed something"
        for each in history.queues:
            history.both("drain", *each)
