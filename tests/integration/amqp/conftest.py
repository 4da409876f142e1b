"""All AMQP tests share one broker, and each has its own virtual host."""

import pytest

from tests.integration.amqp.broker import running_broker


@pytest.fixture(scope="package")
def amqp_process(tmp_path_factory):
    with running_broker(tmp_path_factory.mktemp("amqp")) as running:
        yield running


@pytest.fixture
def broker(amqp_process):
    logged_bytes = amqp_process.log.stat().st_size
    yield amqp_process.in_new_host()
    log = amqp_process.log.read_bytes()[logged_bytes:].decode()
    assert amqp_process.process.poll() is None, log
    assert "Traceback" not in log, log


@pytest.fixture
def connection(broker):
    opened = broker.connect()
    yield opened
    if opened.is_open:
        opened.close()


@pytest.fixture
def channel(connection):
    return connection.channel()
