"""The report of a failed test, and the plugin's options."""

import re

import pytest

from plait.pytest_plugin import PlaitBroker
from tests.integration.sdk.pytest_plugin_helpers import run_pytest

FAILING = """
import os
import plait.blocking
import pytest

@pytest.mark.plait_faults(disconnect=0)
def test_fails(plait_broker):
    assert "PLAIT_USER" not in os.environ
    with plait.blocking.connect() as client:
        client.queue("failed")
        queue = client.queue("orders", dead_letter="failed")
        queue.publish_many(["bad", "slow\\x1b[2J", "waiting"])
        queue.receive(max_messages=1)[0].reject(error="no such customer")
        queue.receive(max_messages=1)
    plait_broker.advance_time(1)  # also waits for the dead letter
    plait_broker.wait_until_drained("orders", 0)
"""
NAMES = """
import redis

def test_created_later_and_deleted(plait_broker):
    plait_broker.inject("refuse", "orders")
    plait_broker.inject("throttle", "app:events", rate=0)
    with plait_broker.connect_blocking() as client, redis.Redis.from_url(plait_broker.redis_url) as keys:
        client.queue("orders").delete()
        keys.xadd("app:events", {"a": "b"})
        keys.delete("app:events")
    plait_broker.restart()

def test_misnamed(plait_broker):
    plait_broker.inject("refuse", "app:events")
    plait_broker.inject("refuse", "order")
    plait_broker.clear_faults()
    with plait_broker.connect_blocking() as client:
        client.queue("orders")
"""


@pytest.mark.verify
def test_a_fault_for_a_name_that_never_exists_fails_the_test(tmp_path):
    (tmp_path / "test_it.py").write_text(NAMES)
    output = run_pytest(tmp_path).stdout
    assert "1 failed, 1 passed in" in output, output
    assert "FAILED test_it.py::test_misnamed" in output
    for name in "app:events", "order":
        assert f"a fault was injected for {name!r}, but no queue" in output


@pytest.mark.verify
def test_it_lists_backlogs_unacked_messages_dead_letters_and_the_seed(tmp_path):
    (tmp_path / "test_it.py").write_text(FAILING)
    output = run_pytest(tmp_path, PLAIT_USER="developer").stdout
    assert "orders was not drained within 0 s: backlog 2, unacked 1" in output
    assert re.search(r"repeat these faults with --plait-seed=\d+", output)
    assert "'orders': backlog 2, unacked 1, delayed 0" in output
    assert r"unacked, offset 1: 'slow\x1b[2J'" in output
    assert "'rejected' in 'orders', error 'no such customer': 'bad'" in output


def test_the_start_timeout_is_an_option(tmp_path):
    (tmp_path / "test_it.py").write_text(FAILING)
    output = run_pytest(tmp_path, PYTEST_ADDOPTS="--plait-start-timeout=0.001").stdout
    assert "did not start within 0.001 s; raise --plait-start-timeout" in output


def test_a_broker_that_runs_elsewhere_can_be_described_as_before(plait_broker):
    other = PlaitBroker(plait_broker.address, plait_broker.namespace, sqs="127.0.0.1:9324")
    with other.connect_blocking() as client:
        client.queue("jobs").publish("one")
    assert (other.sqs_url, len(plait_broker.published("jobs"))) == ("http://127.0.0.1:9324", 1)
    with pytest.raises(RuntimeError, match="test controls"):
        other.advance_time(1)
