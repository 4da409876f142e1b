"""All Kafka tests share one broker, and use unique names for their topics and groups."""

import os

import pytest

from tests.integration.kafka.broker import running_broker, running_cluster


@pytest.fixture(scope="package")
def kafka_process(tmp_path_factory):
    with running_broker(tmp_path_factory.mktemp("kafka")) as running:
        yield running


@pytest.fixture
def broker(kafka_process):
    logged_bytes = kafka_process.log.stat().st_size
    yield kafka_process
    log = kafka_process.log.read_bytes()[logged_bytes:].decode()
    assert kafka_process.is_running, log
    assert "Traceback" not in log, log


@pytest.fixture
def raw(broker):
    with broker.raw() as client:
        yield client


@pytest.fixture
def name():
    """A unique name for a topic, group or transactional id."""
    return f"test-{os.urandom(6).hex()}"


@pytest.fixture
def cluster(tmp_path):
    """Three nodes for one test, which may kill and start them."""
    with running_cluster(tmp_path) as running:
        yield running
