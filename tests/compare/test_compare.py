"""The Plait side of scripts/compare, and its process accounting."""

from __future__ import annotations

import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from tests.compare import brokers, install, main, table
from tests.compare.measure import measure
from tests.compare.plan import WORKLOADS, ZONES
from tests.compare.processes import Processes
from tests.compare.table import Result

pytestmark = pytest.mark.verify
PYTHON = Path(sys.executable)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Processes(tmp_path_factory.mktemp("compare") / "plait") as processes:
        yield brokers.plait(processes, 3, PYTHON)


@pytest.mark.parametrize("name", ["single", "ack", "worker", "batched-100"])
def test_workload_runs_on_plait(cluster, name):
    (result,) = measure(PYTHON, [(cluster, "native")], WORKLOADS[name], rounds=1, round_s=0.1)
    assert min(result.rate, result.cpu_s, result.memory_bytes) > 0
    if name.startswith("batched"):
        assert result.p50_s is None
    else:
        assert 0 < result.p50_s <= result.p99_s


@pytest.mark.parametrize("name", ["amqp-1", "amqp-500", "amqp-reply-direct", "amqp-reply-new"])
def test_amqp_workload_runs_on_plait(cluster, name):
    (result,) = measure(PYTHON, [(cluster, "amqp")], WORKLOADS[name], rounds=1, round_s=0.1)
    assert min(result.rate, result.cpu_s, result.p50_s) > 0


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("kafka-produce-1k-lz4", {}),
        ("kafka-produce-1k-flush", {}),
        ("kafka-consume-100", {"backlog_bytes": 1_000_000}),
        ("kafka-latency", {}),
    ],
)
def test_kafka_workload_runs_on_plait(cluster, name, options):
    workload = replace(WORKLOADS[name], options=WORKLOADS[name].options | options)
    (result,) = measure(PYTHON, [(cluster, "kafka")], workload, rounds=1, round_s=0.2)
    assert min(result.rate, result.cpu_s) > 0
    assert (result.p99_s is not None) == (name == "kafka-latency")


@pytest.mark.parametrize("name", ["sqs-send", "sqs-shared", "sqs-batch"])
def test_sqs_workload_runs_on_plait(cluster, name):
    (result,) = measure(PYTHON, [(cluster, "sqs")], WORKLOADS[name], rounds=1, round_s=0.1)
    assert min(result.rate, result.cpu_s, result.p50_s) > 0


@pytest.mark.parametrize(
    ("name", "options"),
    [("redis-xadd-50", {}), ("redis-group", {"entries": 5_000}), ("redis-xrange-1m", {"entries": 20_000})],
)
def test_redis_workload_runs_on_plait(cluster, name, options):
    if not (install.cache() / "redis").exists():
        pytest.skip("needs redis-benchmark, which scripts/compare --peers redis installs")
    workload = replace(WORKLOADS[name], options=WORKLOADS[name].options | options)
    (result,) = measure(PYTHON, [(cluster, "redis")], workload, rounds=1, round_s=0.1)
    assert min(result.rate, result.cpu_s, result.p50_s) > 0


@pytest.mark.parametrize(
    ("protocol", "options"),
    [("amqp", {"connections": 100}), ("kafka", {"partitions": 10}), ("sqs", {"connections": 100})],
)
def test_idle_workload_reports_only_memory_and_cpu(cluster, protocol, options):
    workload = replace(WORKLOADS[f"{protocol}-idle"], options=options)
    (result,) = measure(PYTHON, [(cluster, protocol)], workload, rounds=1, round_s=0.1)
    assert result.memory_bytes > 0
    row = table.workload_row("Idle", 3, result, result)
    assert row.startswith("| Idle | 3 | - | - | - | - | ")
    assert " % of a core | - | " in row


@pytest.mark.parametrize(
    ("protocol", "name", "options"),
    [
        ("amqp", "zones-amqp-own", {}),
        ("amqp", "zones-amqp-elsewhere", {}),
        ("amqp", "zones-amqp-prefetch-20", {"backlog": 30}),
        ("amqp", "zones-amqp-declare-new", {}),
        ("kafka", "zones-kafka-1", {}),
        ("kafka", "zones-kafka-transaction", {}),
        ("kafka", "zones-kafka-consume", {"backlog": 600}),
    ],
)
def test_zones_workload_runs_on_plait(cluster, protocol, name, options):
    workload = replace(ZONES[name], options=ZONES[name].options | options, settle_s=0.1)
    (result,) = measure(PYTHON, [(cluster, protocol)], workload, rounds=1, round_s=0.2)
    assert min(result.rate, result.cpu_s) > 0


@pytest.mark.parametrize(
    ("arguments", "zones"), [("", False), ("--profile regions", True), ("--profile zones --shards 2", False)]
)
def test_zones_workloads_are_the_default_of_a_profile(monkeypatch, arguments, zones):
    monkeypatch.setattr(sys, "argv", ["compare", *arguments.split()])
    assert {name.startswith("zones-") for name in main.parse_options().workloads} == {zones}


def test_bytes_between_zones_have_three_digits():
    result = Result(1, None, None, 1, 1, zone_bytes=204_321)
    assert table.workload_row("One", 3, result, result, zones=True).endswith("| 204,000 / 204,000 |")


def test_cpu_time_includes_grandchildren(tmp_path):
    spin = "import time\nwhile time.process_time() < 0.3: pass\nprint(flush=True)\ninput()"
    with Processes(tmp_path / "shell") as processes:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        shell = processes.spawn("sh", "-c", '"$0" -c "$1"; true', PYTHON, spin, **pipes)
        shell.stdout.readline()
        assert processes.cpu_s() >= 0.3
        shell.communicate("\n")


def test_row_gives_plait_first_and_its_ratio_to_the_peer():
    row = table.workload_row(
        "One",
        3,
        Result(3040, 0.0005, 0.002, 1e-4, 4e7, 0, (2000, 3040)),
        Result(1996, 0.001, 0.02, 4e-4, 123e6, 0, (2100, 1996)),
    )
    assert row == (
        "| One | 3 | 3,000 / 2,000 | **1.5** (0.95 to 1.5) | 0.50 / 1.0 | 2.0 / 20 "
        "| 100 / 400 | 0.25 | - | 40 / 120 |"
    )
