"""`plait bench cluster` with small sizes: every part starts its brokers, measures, and leaves nothing behind."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from plait.broker_process import BrokerProcess
from plait.cli.main import main
from plait.common import exit_codes
from plait.testing import process as plugin
from tests.sampling import sampled

SIZES = {
    "producers": 2,
    "records": 4000,
    "rounds": 1,
    "kills": 2,
    "join-s": 0.2,
    "queues": 20,
    "idle-s": 0.2,
    "messages": 2000,
    "delayed": 2000,
    "waiting": 2000,
    "held": 1000,
    "idle-queues": 20,
    "scrape-s": 0.2,
}
SMALL = ["--json", *(word for name, size in SIZES.items() for word in (f"--{name}", str(size)))]
POLL_S = 0.05
FIGURES = {
    "batched": ["publish, 2 producers, 100 bytes", "publish, 2 producers, 1,000 bytes"],
    "through": [
        "one partition, to its leader",
        "one partition, through another node",
        "through another node / to the leader",
    ],
    "failover": ["publishing again after SIGKILL, median of 2", "publishing again after SIGKILL, longest"],
    "join": [
        "publish, before a node joins",
        "publish while it joins / before",
        "its share of replicas there, from its start",
    ],
    "queues": ["make 20 queues", "20 queues, memory", "20 queues, idle processor"],
    "delivery": [
        "through a queue, 10 consumers",
        "with priorities / without",
        "with delays / without",
        "2,000 delayed messages, memory",
        "due ones are late by, median",
        "an empty queue works again after SIGKILL, median of 1",
        "with 2,000 messages waiting / empty",
        "1,000 messages of a dead consumer are with another, median of 1",
    ],
    "scale": [
        "one node, create and use 20 queues",
        "one node, memory",
        "one node, CPU to restart after an interrupted stop",
        "one node, scrapes without queue metrics under load",
    ],
    "scale-failover": [
        "three nodes, create and use 20 queues",
        "three nodes, memory",
        "three nodes, scrapes without queue metrics under load",
        "one node killed, queues with a waiting publish serve",
        "one node killed, all queues serve",
        "one node killed, leaderships lost by the others",
    ],
}


@pytest.mark.verify
@pytest.mark.parametrize("part", sampled(FIGURES, ["queues"]))
def test_benchmark_part_reports_results_and_cleans_up(
    part: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    code = main(["bench", "cluster", "--only", part, "--data", str(tmp_path / "new"), *SMALL])
    out, said = capfd.readouterr()
    assert code == exit_codes.DONE, said
    figures = {figure["what"]: figure for figure in json.loads(out)["figures"]}
    assert list(figures) == FIGURES[part]
    idle = {"20 queues, idle processor"}  # which may be nothing at all
    assert all(each["measured"] > 0 for what, each in figures.items() if what not in idle and each["target"] != 0)
    assert list((tmp_path / "new").iterdir()) == []


def test_invalid_arguments_are_rejected(capfd: pytest.CaptureFixture[str]) -> None:
    assert main(["bench", "cluster", "--only", "everything"]) == exit_codes.USAGE
    assert "choose from batched, through, failover, join, queues, delivery" in capfd.readouterr().err
    assert main(["bench", "cluster", "--kills", "0"]) == exit_codes.USAGE


def test_sigterm_stops_benchmark_brokers(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "plait", "bench", "cluster", "--only", "queues", "--data", str(tmp_path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        while _processes_of(tmp_path) < 3:
            assert process.poll() is None, process.communicate()
            time.sleep(POLL_S)
        process.terminate()
        process.communicate()
    assert process.returncode == exit_codes.INTERRUPTED
    assert list(tmp_path.iterdir()) == []
    assert _processes_of(tmp_path) == 0


def test_broker_that_is_interrupted_while_it_is_launched_can_be_killed(tmp_path, monkeypatch):
    popen = subprocess.Popen

    def interrupted(*arguments, **options):
        process = popen(*arguments, **options)
        signal.raise_signal(signal.SIGINT)
        return process

    monkeypatch.setattr(subprocess, "Popen", interrupted)
    broker, before = BrokerProcess(tmp_path), signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            broker.launch()
    finally:
        signal.signal(signal.SIGINT, before)
    pid = broker.pid
    broker.kill()
    assert not Path(f"/proc/{pid}").exists()


@pytest.mark.timeout(60)
@pytest.mark.parametrize("owner", ["benchmark", "pytest plugin"])
def test_broker_that_is_interrupted_while_it_is_polled_can_be_killed(tmp_path, owner):
    def interrupt(frame, event, function):
        """Acts as a signal that arrives just after Popen has taken its lock."""
        if event == "c_return" and function.__name__ == "acquire" and frame.f_globals is vars(subprocess):
            raise KeyboardInterrupt

    if owner == "benchmark":
        broker = BrokerProcess(tmp_path)
        broker.launch()
        pid, wait = broker.pid, broker.wait_ready
    else:
        broker = plugin.BrokerProcess(tmp_path, 60)
        broker.start()
        pid, wait = broker.process.pid, broker.wait_until_ready
    sys.setprofile(interrupt)
    try:
        with pytest.raises(KeyboardInterrupt):
            wait()
    finally:
        sys.setprofile(None)
        broker.kill()
    assert not Path(f"/proc/{pid}").exists()


def _processes_of(folder: Path) -> int:
    """How many brokers have their data there."""
    count = 0
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            words = (process / "cmdline").read_bytes().split(b"\0")
            count += b"serve" in words and any(word.startswith(bytes(folder)) for word in words)
    return count
