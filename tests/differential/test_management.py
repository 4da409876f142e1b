"""Runs the management API's scenarios on RabbitMQ 4.2. tests/integration/amqp/test_management.py runs Plait."""

from __future__ import annotations

import pytest

from tests.integration.amqp.management_scenarios import SCENARIOS, Api

pytestmark = pytest.mark.verify


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda each: each.__name__)
def test_rabbitmq_answers_as_the_scenario_expects(scenario, ports):
    amqp, management = ports
    scenario(Api(management, amqp).in_new_host())
