"""What an operator sees of racks."""

import pytest

from plait.broker_process import BrokerProcess
from tests.integration.cli.command_line import CommandLine
from tests.integration.clusters import free_port


@pytest.fixture
def cli(tmp_path):
    address = f"127.0.0.1:{free_port()}"
    broker = BrokerProcess(tmp_path / "node", [f"--native={address}", "--rack=17"])
    broker.launch()
    try:
        broker.wait_ready()
        yield CommandLine(address)
    finally:
        broker.kill()


def test_a_rack_may_be_a_number_and_a_mistyped_one_is_reported(cli, tmp_path):
    assert any(line.split()[-1:] == ["17"] for line in cli.run("cluster", "status").splitlines())
    cli.run("queue", "create", "pinned", "--setting", "leader_rack=17")
    assert cli.aside == ""
    file = tmp_path / "definitions.yaml"
    file.write_text("queues: {jobs: {}}\npolicies: {pin: {pattern: jobs, definition: {leader_rack: 71}}}\n")
    assert "no host is in rack 71" in cli.run("apply", str(file)) + cli.aside
    cli.run("queue", "describe", "jobs")
    assert "no host is in rack '71'; the racks are ['17']" in cli.aside
    cli.run("policy", "set", "typo", "^other", "leader_rack=east")
    assert "no host is in rack 'east'" in cli.aside
