"""All Redis tests share one broker, and use unique keys."""

import os

import pytest

from tests.integration.redis.broker import running_broker, running_cluster


@pytest.fixture(scope="package")
def redis_process(tmp_path_factory):
    with running_broker(tmp_path_factory.mktemp("redis"), "--http", "127.0.0.1:0") as node:
        yield node


@pytest.fixture
def broker(redis_process):
    logged_bytes = redis_process.log.stat().st_size
    yield redis_process
    log = redis_process.log.read_bytes()[logged_bytes:].decode()
    assert redis_process.is_running, log
    assert "Traceback" not in log, log


@pytest.fixture
def client(broker):
    """A redis-py client that does not retry."""
    with broker.client() as connected:
        yield connected


@pytest.fixture
def key():
    """A unique key, which is also a valid topic name."""
    return f"test-{os.urandom(6).hex()}"


@pytest.fixture
def cluster(tmp_path):
    """Three nodes for one test, which may kill and start them."""
    with running_cluster(tmp_path) as running:
        yield running
