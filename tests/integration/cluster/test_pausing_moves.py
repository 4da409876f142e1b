"""An operator sees leader moves, and pauses them, through the CLI."""

import time

import pytest
import trio

import plait.blocking
from tests.integration.brokers import NODES, READY_LIMIT_S, Brokers
from tests.integration.cli.command_line import CommandLine

pytestmark = pytest.mark.verify


@pytest.fixture
def brokers(tmp_path):
    brokers = Brokers(tmp_path)
    trio.run(brokers.start, *NODES)
    yield brokers
    brokers.kill_all()


def status_when(client, condition):
    deadline = time.monotonic() + READY_LIMIT_S
    while not condition(status := client.cluster_status()):
        assert time.monotonic() < deadline, status
        time.sleep(0.1)
    return status


def moves_of(status, reason):
    return [move for move in status["leader_moves"] if move["reason"] == reason]


def test_a_maintenance_window(brokers, tmp_path):
    command = CommandLine(brokers.native[1])
    with plait.blocking.connect(brokers.native[1]) as client:
        client.topic("events", partitions=6)
        assert "automatic moves are paused" in command.run("cluster", "pause-moves")
        assert "Automatic moves have been paused for" in command.run("cluster", "status")
        _, text = trio.run(brokers.page, 1, "/metrics")
        metrics = dict(line.rsplit(" ", 1) for line in text.splitlines())
        assert metrics["plait_moves_paused"] == "1"
        assert float(metrics["plait_moves_paused_seconds"]) > 0

        file = tmp_path / "definitions.toml"
        file.write_text("[settings]\nmoves_paused = 0\n")
        assert "moves_paused is not a definition" in command.run("apply", str(file), code=2)

        command.run("node", "drain", "3", "--wait")
        status = status_when(client, lambda status: moves_of(status, "drain"))
        assert {move["from_node"] for move in moves_of(status, "drain")} == {3}
        assert "the node is draining or leaving" in command.run("cluster", "status")
        command.run("node", "activate", "3")

        assert "resumed" in command.run("cluster", "resume-moves")
        status = status_when(client, lambda status: 3 in [move["to_node"] for move in moves_of(status, "balance")])
        assert (status["moves_paused"], status["moves_paused_ms"]) == (False, 0)

    trio.run(brokers.stop, 3)
    assert any("leaders moved" in line and "shutdown" in line for line in brokers.log(3).splitlines())
