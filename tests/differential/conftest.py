"""Fixtures for the differential tests."""

from __future__ import annotations

import shutil
from collections.abc import Iterator

import pytest

import plait.blocking
from plait.pytest_plugin import PlaitBroker
from tests.compare import brokers
from tests.compare.processes import Processes
from tests.differential.histories import AGREE_S, History


@pytest.fixture(autouse=True)
def _patience() -> None:
    History.agree_s = AGREE_S


@pytest.fixture
def client(plait_broker: PlaitBroker) -> Iterator[plait.blocking.Client]:
    """A client of Plait."""
    with plait_broker.connect_blocking() as client:
        yield client


@pytest.fixture(scope="module")
def ports(tmp_path_factory):
    """The AMQP and management ports of RabbitMQ."""
    if not shutil.which("micromamba"):
        pytest.skip("micromamba is needed to install RabbitMQ 4.2")
    (management,) = brokers.free_ports(1)
    settings = f"management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {management}\n"
    settings += "collect_statistics_interval = 500\n"
    with Processes(tmp_path_factory.mktemp("management") / "rabbitmq") as processes:
        amqp = brokers.rabbitmq(processes, 1, settings, plugins="rabbitmq_management").ports["amqp"]
        brokers.wait_for_ports(processes, [management])
        yield amqp, management
