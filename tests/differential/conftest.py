"""Fixtures for the differential tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import plait.blocking
from plait.pytest_plugin import PlaitBroker
from tests.differential.histories import AGREE_S, History


@pytest.fixture(autouse=True)
def _patience() -> None:
    History.agree_s = AGREE_S


@pytest.fixture
def client(plait_broker: PlaitBroker) -> Iterator[plait.blocking.Client]:
    """A client of Plait."""
    with plait_broker.connect_blocking() as client:
        yield client
