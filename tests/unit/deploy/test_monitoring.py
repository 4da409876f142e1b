"""The files in deploy/monitoring/ are valid, tested and documented."""

import re
import shutil
import subprocess

import pytest
import yaml
from prometheus_client import REGISTRY

from plait.outbox import metrics as relay_metrics
from tests.manual.metrics import PREFIX, all_metrics
from tests.unit.deploy.monitoring_helpers import FOLDER, PAGE


@pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not on PATH")
@pytest.mark.parametrize("command", ["check config prometheus.yml", "test rules alerts.test.yml"])
def test_promtool_passes(command):
    subprocess.run(["promtool", *command.split()], cwd=FOLDER, check=True)


def test_every_alert_is_tested_and_documented():
    alerts = set(re.findall(r"alert: (\w+)", (FOLDER / "alerts.yml").read_text()))
    cases = yaml.safe_load((FOLDER / "alerts.test.yml").read_text())["tests"]
    assert {test["alertname"] for case in cases for test in case["alert_rule_test"]} == alerts
    assert set(re.findall(r"`(Plait\w+)`", PAGE.read_text())) == alerts


@pytest.mark.parametrize("file", [*sorted(FOLDER.iterdir()), PAGE], ids=lambda file: file.name)
def test_every_metric_exists(file):
    relay_metrics.report("shop", 0, 0)
    of_clients = {family.name.removeprefix(PREFIX) for family in REGISTRY.collect()}
    of_nodes = {metric.name for metric in all_metrics()}
    assert set(re.findall(rf"{PREFIX}(\w+)", file.read_text())) <= of_nodes | of_clients
