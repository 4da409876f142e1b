"""All SQS and SNS tests share one broker, and use unique names for their queues and topics."""

import os
from contextlib import closing

import pytest

from tests.integration.sqs.broker import running_broker, running_cluster


@pytest.fixture(scope="package")
def sqs_process(tmp_path_factory):
    with running_broker(tmp_path_factory.mktemp("sqs"), "--amqp", "127.0.0.1:0", "--http", "127.0.0.1:0") as node:
        yield node


@pytest.fixture
def broker(sqs_process):
    logged_bytes = sqs_process.log.stat().st_size
    yield sqs_process
    log = sqs_process.log.read_bytes()[logged_bytes:].decode()
    assert sqs_process.is_running, log
    assert "Traceback" not in log, log


@pytest.fixture
def sqs(broker):
    """A boto3 client that does not retry."""
    with closing(broker.client("sqs")) as client:
        yield client


@pytest.fixture
def sns(broker):
    with closing(broker.client("sns")) as client:
        yield client


@pytest.fixture
def name():
    """A unique name for a queue or topic."""
    return f"test-{os.urandom(6).hex()}"


@pytest.fixture
def cluster(tmp_path):
    """Three nodes for one test, which may kill and start them."""
    with running_cluster(tmp_path) as running:
        yield running
