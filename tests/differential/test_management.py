"""Runs the management API's scenarios on RabbitMQ 4.2. tests/integration/amqp/test_management.py runs Plait."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from tests.compare import install
from tests.integration.amqp.broker import running_broker, wait_until
from tests.integration.amqp.management_scenarios import SCENARIOS, Api, contains

pytestmark = pytest.mark.verify


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda each: each.__name__)
def test_rabbitmq_answers_as_the_scenario_expects(scenario, ports):
    amqp, management = ports
    scenario(Api(management, amqp).in_new_host())


@pytest.fixture(params=["RabbitMQ", "Plait"])
def port(request, ports, tmp_path):
    if request.param == "RabbitMQ":
        yield ports[1]
        return
    with running_broker(tmp_path, "--rabbitmq-api", "127.0.0.1:0", "--http", "off") as broker:
        yield broker.ready["rabbitmq_api"].rpartition(":")[2]


def test_rabbitmqadmin_works_on_both(port, tmp_path):
    (script,) = install.rabbitmq().glob("lib/rabbitmq/plugins/rabbitmq_management-*/priv/www/cli/rabbitmqadmin")

    def run(line):
        command = [sys.executable, script, "-H", "127.0.0.1", "-P", str(port), "-V", "tool", "-f", "raw_json"]
        output = subprocess.check_output([*command, *line.split()], cwd=tmp_path, text=True)
        return json.loads(output) if output.startswith("[") else output

    run("declare vhost name=tool")
    run("declare queue name=q")
    run("declare exchange name=e type=topic")
    run("declare binding source=e destination=q routing_key=a.#")
    run('declare policy name=p pattern=q definition={"max-length":5}')
    assert run("publish exchange=e routing_key=a.b payload=one") == "Message published\n"
    assert contains(run("get queue=q"), [{"payload": "one", "routing_key": "a.b"}])
    wait_until(lambda: contains(run("list queues"), [{"name": "q", "messages": 1, "policy": "p"}]))
    run("export definitions.json")
    run("delete queue name=q")
    run("import definitions.json")
    assert contains(run("list bindings"), [{"source": ""}, {"source": "e", "destination": "q"}])
    run("purge queue name=q")
    run("delete vhost name=tool")
