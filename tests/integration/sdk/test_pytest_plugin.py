"""The pytest fixtures give each test a namespace, and clean up its resources and the broker."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing
from pathlib import Path

import boto3
import pytest
import redis
from confluent_kafka.admin import AdminClient, NewTopic

import plait
from plait.pytest_plugin import PlaitBroker
from tests.integration.sdk.pytest_plugin_helpers import (
    CRASH,
    environment,
    run_pytest,
    wait_until_gone,
)
from tests.sampling import sampled


@pytest.fixture(scope="module", autouse=True)
def without_leftovers(plait_broker_process):
    """Delete what other modules created outside their tests' namespaces."""
    plait_broker_process.call("POST", "testing", "reset")


def test_each_test_gets_an_empty_namespace(plait_broker: PlaitBroker) -> None:
    with plait_broker.connect_blocking() as client:
        assert client.list() == []
        client.queue("orders").publish(b"one")


def test_the_same_name_means_another_queue_in_the_next_test(plait_broker: PlaitBroker) -> None:
    with plait_broker.connect_blocking() as client:
        assert client.list() == []
        assert client.queue("orders").backlog().records == 0


@pytest.mark.verify
def test_resources_are_deleted_after_each_test(tmp_path: Path) -> None:
    made = tmp_path / "test_made.py"
    made.write_text(
        """
import pika
import plait.blocking
import pytest

@pytest.fixture
def after(plait_broker_process):
    seen = {}
    yield seen
    with plait.blocking.connect(seen["address"], namespace=seen["namespace"]) as client:
        assert client.list() == []
        assert not client.namespaces()

def test_makes(after, plait_broker):
    after.update(address=plait_broker.address, namespace=plait_broker.namespace)
    with pika.BlockingConnection(pika.URLParameters(plait_broker.amqp_url)) as connection:
        connection.channel().exchange_declare("shop")
    with plait_broker.connect_blocking() as client:
        client.topic("events", partitions=2)
        client.queue("orders")
""",
        encoding="utf-8",
    )
    finished = run_pytest(tmp_path)
    assert finished.returncode == 0, finished.stdout


@pytest.mark.verify
@pytest.mark.parametrize(
    "end",
    sampled(
        ["os.kill(os.getpid(), signal.SIGKILL)", "os._exit(3)", "raise KeyboardInterrupt", "assert False"],
        ["os._exit(3)"],
    ),
)
def test_broker_stops_however_the_test_run_ends(tmp_path: Path, end: str) -> None:
    (tmp_path / "test_crash.py").write_text(CRASH.format(end=end), encoding="utf-8")
    assert run_pytest(tmp_path).returncode != 0
    wait_until_gone(int((tmp_path / "pid").read_text()))


def test_importing_plait_does_not_load_the_plugin() -> None:
    program = "import plait, sys; print([name for name in sys.modules if name.startswith(('plait.', 'anyio'))])"
    found = subprocess.run(
        [sys.executable, "-c", program], env=environment(), capture_output=True, text=True, check=True
    )
    assert found.stdout.strip() == "['plait.version']"
    assert plait.__version__


@pytest.mark.parametrize("run", [1, 2])
def test_kafka_clients_start_each_test_with_no_topics(plait_broker: PlaitBroker, run: int) -> None:
    admin = AdminClient({"bootstrap.servers": plait_broker.kafka_address})
    assert admin.list_topics(timeout=30).topics == {}
    admin.create_topics([NewTopic("orders", 1)])["orders"].result(30)


@pytest.mark.parametrize("run", [1, 2])
def test_aws_clients_start_each_test_with_no_queues_or_topics(plait_broker: PlaitBroker, run: int) -> None:
    session = boto3.Session("test", "test", region_name="us-east-1")
    sqs, sns = (session.client(service, endpoint_url=plait_broker.sqs_url) for service in ("sqs", "sns"))
    with closing(sqs), closing(sns):
        assert not sqs.list_queues().get("QueueUrls")
        assert not sns.list_topics()["Topics"]
        sqs.create_queue(QueueName="orders")
        sns.create_topic(Name="events")


@pytest.mark.parametrize("run", [1, 2])
@pytest.mark.parametrize("database", [0, 3])
def test_redis_clients_start_each_test_with_no_keys(plait_broker: PlaitBroker, database: int, run: int) -> None:
    with redis.Redis.from_url(plait_broker.redis_url, db=database) as client:
        assert client.keys() == []
        client.xadd("orders", {"data": "one"})
        client.set("lock", "held")
