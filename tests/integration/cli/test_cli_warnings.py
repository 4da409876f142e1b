"""The CLI and the SDK never present damaged, truncated or orphaned state as normal."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from structlog.testing import capture_logs

import plait
from plait.blocking import connect
from plait.broker_process import BrokerProcess
from tests.integration.cli.command_line import COMMAND_S, CommandLine, environment
from tests.integration.nodes import running_node


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CommandLine]:
    """A broker whose queue `jobs` and topic `events` are damaged."""
    directory = tmp_path_factory.mktemp("broker")
    with BrokerProcess(directory) as broker, connect(broker.address) as client:
        queue, topic = client.queue("jobs"), client.topic("events")
        topic.create_subscription("audit")
        for _ in range(50):
            queue.publish(b"intact value")
            topic.publish(b"intact value")
    for path in directory.rglob("*"):
        if path.is_file() and b"intact value" in (data := path.read_bytes()):
            path.write_bytes(data.replace(b"intact value", b"broken value", 4))
    with BrokerProcess(directory) as broker:
        yield CommandLine(broker.address)


@pytest.mark.verify
def test_backlog_of_a_damaged_queue_raises(cli: CommandLine) -> None:
    with connect(cli.server) as client:
        with pytest.raises(plait.StorageDamaged, match="jobs/0 cannot serve: storage is damaged") as raised:
            client.queue("jobs").backlog()
        assert "new id" not in raised.value.message
        (subscription,) = client.topic("events").subscriptions()
        assert "events/0" in subscription["failure"]


@pytest.mark.parametrize(
    ("command", "row"),
    [
        ("queue list", "jobs"),
        ("topic list", "events"),
        ("topic describe events", "audit"),
        ("subscription list events", "audit"),
        ("cluster status", "warning:"),
    ],
)
def test_tables_mark_damage(cli: CommandLine, command: str, row: str) -> None:
    (line,) = [line for line in cli.run(*command.split()).splitlines() if line.startswith(row)]
    assert "damaged" in line.split()


def test_no_ack_prints_every_message(cli: CommandLine) -> None:
    with connect(cli.server) as client:
        client.queue("long").publish_many([b"x"] * 10_001)
    assert cli.run("consume", "long", "--no-ack").count("x") == 10_001


def test_deleting_a_dead_letter_queue_in_use_warns(cli: CommandLine) -> None:
    with connect(cli.server) as client:
        client.queue("failed")
        source = client.queue("source", dead_letter="failed")
        client.topic("sales").create_subscription("billing", dead_letter="failed")
        assert "dead_letter_missing" not in source.describe().details
    cli.run("queue", "delete", "failed")
    assert "queue 'source' would no longer send all its dead letters to 'failed'" in cli.aside
    assert "subscription 'billing' of 'sales' would no longer send" in cli.aside
    for command in ("queue describe source", "topic describe sales"):
        cli.run(*command.split())
        assert "dead-letter queue failed, which does not exist" in cli.aside


async def test_broker_logs_the_sources_of_a_deleted_dead_letter_queue(tmp_path: Path) -> None:
    async with running_node(tmp_path) as node:
        await node.broker.admin.create("queue", "failed", {}).wait()
        await node.broker.admin.create("queue", "source", {"dead_letter": "failed"}).wait()
        with capture_logs() as logs:
            await node.broker.admin.delete("failed").wait()
    assert [(each["queue"], each["target"]) for each in logs if "target" in each] == [("source", "failed")]


@pytest.mark.parametrize("unbuffered", ["1", ""])
def test_serve_help_into_a_closed_pipe_is_silent(unbuffered: str) -> None:
    reading, writing = os.pipe()
    os.close(reading)
    command, env = [sys.executable, "-m", "plait", "serve", "--help"], environment(PYTHONUNBUFFERED=unbuffered)
    done = subprocess.run(command, stdout=writing, stderr=subprocess.PIPE, env=env, timeout=COMMAND_S, check=False)
    os.close(writing)
    assert (done.returncode, done.stderr) == (0, b"")
