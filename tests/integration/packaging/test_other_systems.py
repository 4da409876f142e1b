"""The broker, the fixture and the CLI on simulated macOS, and the clients on simulated Windows."""

import json
import os
import subprocess
import sys

import pytest

import plait.blocking
from plait.broker_process import BrokerProcess
from tests.integration import other_systems
from tests.integration.brokers import page
from tests.integration.sdk.pytest_plugin_helpers import CRASH, run_pytest, wait_until_gone

WINDOWS_CLIENT = """
import asyncio, importlib, pkgutil, sys
import plait, plait.blocking, plait.cli, plait.client, plait.pytest_plugin
from plait.cli.main import main

for package in (plait.cli, plait.client):
    for module in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        importlib.import_module(module.name)
for name in plait.__all__:
    getattr(plait, name)

address, namespace = sys.argv[1:]
with plait.blocking.connect(address, namespace=namespace) as client:
    client.queue("jobs").publish(b"blocking")

async def publish():
    async with plait.connect(address, namespace=namespace) as client:
        await (await client.queue("jobs")).publish(b"asyncio")

asyncio.run(publish())
flags = ["--server", address, "--namespace", namespace]
assert main(["publish", "jobs", "--from", "lines", *flags]) == 0
assert main(["consume", "jobs", "--max", "3", *flags]) == 0
assert main(["serve", "--native", "127.0.0.1:0"]) == 1
assert main(["bench"]) == 2
"""


@pytest.mark.verify
def test_broker_on_macos_syncs_fully_and_keeps_messages_after_a_kill(tmp_path):
    variables = other_systems.environment(tmp_path, other_systems.macos) | {"PLAIT_NATVE": "secret-value"}
    with BrokerProcess(tmp_path, ["--log-format", "JSON"], variables) as broker:
        with plait.blocking.connect(broker.address) as client:
            queue = client.queue("jobs")
            (tmp_path / "syncs").rename(tmp_path / "earlier")
            queue.publish(b"kept")
            assert ".wal\n" in (tmp_path / "syncs").read_text()
        metrics = page(f"http://{broker.http}/metrics")[1]
        broker.kill()
    assert any(map(os.path.isdir, (tmp_path / "earlier").read_text().splitlines()))
    [memory] = [line for line in metrics.splitlines() if line.startswith("plait_memory_bytes")]
    assert 10 << 20 < float(memory.split()[-1]) < 1 << 30
    log = (tmp_path / "broker.log").read_text()
    events = {event["event"]: event for event in map(json.loads, log.splitlines())}
    assert events["connection limit lowered"]["descriptor_limit"] > 256
    assert events["unknown variable ignored"]["fix"] == "did you mean PLAIT_NATIVE?"
    assert "secret-value" not in log
    with BrokerProcess(tmp_path, [], variables) as broker, plait.blocking.connect(broker.address) as client:
        assert [message.value for message in client.queue("jobs").peek().items] == [b"kept"]


@pytest.mark.verify
def test_fixture_on_macos_stops_its_broker_when_pytest_is_killed(tmp_path):
    (tmp_path / "test_crash.py").write_text(CRASH.format(end="os.kill(os.getpid(), signal.SIGKILL)"))
    finished = run_pytest(tmp_path, **other_systems.environment(tmp_path, other_systems.macos))
    assert finished.returncode == -9, finished.stdout
    wait_until_gone(int((tmp_path / "pid").read_text()))


def test_clients_work_on_windows_and_serve_names_the_alternatives(tmp_path, plait_broker):
    (tmp_path / "lines").write_bytes(b"file\r\n")
    finished = subprocess.run(
        [sys.executable, "-c", WINDOWS_CLIENT, plait_broker.address, plait_broker.namespace],
        env=other_systems.environment(tmp_path, other_systems.windows),
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert finished.returncode == 0, finished.stderr
    assert "blocking\nasyncio\nfile\n" in finished.stdout
    assert "WSL or Docker" in finished.stderr
    assert "needs Linux" in finished.stderr


def test_fixture_on_windows_names_the_alternatives(tmp_path):
    (tmp_path / "test_it.py").write_text("def test_broker(plait_broker): pass\ndef test_other(): pass\n")
    variables = other_systems.environment(tmp_path, other_systems.windows)
    finished = run_pytest(tmp_path, **variables | {"PYTEST_ADDOPTS": "-s -p no:debugging"})
    assert "WSL or Docker" in finished.stdout, finished.stderr
    assert "1 passed, 1 error" in finished.stdout
