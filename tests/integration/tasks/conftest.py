import pytest

import plait
from tests.integration.worker.conftest import project  # noqa: F401 - a fixture


@pytest.fixture
def app(plait_broker):
    return plait.Worker()


@pytest.fixture
def client(plait_broker):
    with plait_broker.connect_blocking() as client:
        yield client
