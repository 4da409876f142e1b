"""Kafka passes the scenarios that Plait passes in tests/integration/kafka/share_groups/."""

import os
import shutil
from contextlib import ExitStack

import pytest

from tests.compare import brokers
from tests.compare.processes import Processes
from tests.integration.kafka.share_groups.share_scenarios import SCENARIOS, Group

pytestmark = [pytest.mark.verify, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    if not (shutil.which("java") and shutil.which("mvn")):
        pytest.skip("Java and Maven are needed to install Kafka")
    with Processes(tmp_path_factory.mktemp("share") / "kafka") as processes:
        yield f"127.0.0.1:{brokers.kafka(processes, 1).ports['kafka']}"


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda each: each.__name__)
def test_kafka_answers_the_same(kafka, scenario):
    with ExitStack() as stack:
        scenario(Group(stack, kafka, f"test-{os.urandom(6).hex()}"))
