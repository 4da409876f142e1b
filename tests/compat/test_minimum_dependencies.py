"""Plait installs from the clone and works with the lowest version of each dependency that it declares."""

from __future__ import annotations

import os
import subprocess
import sys
import venv

import pytest

from tests.compat.lowest import PROJECT, lower_bounds
from tests.compat.processes import ROOT, Broker, Version


def minimum_versions() -> list[str]:
    return [f"{name}=={version}" for name, version in lower_bounds(PROJECT["dependencies"]).items()]


@pytest.mark.verify
def test_broker_sdk_and_cli_work_with_minimum_versions(tmp_path):
    venv.create(tmp_path / "venv", symlinks=True)
    python = str(tmp_path / "venv/bin/python")
    subprocess.run(
        [sys.executable, "-m", "pip", "--python", python, "install", "--no-compile", ROOT, *minimum_versions()],
        check=True,
        env=os.environ | {"PLAIT_COMPILE": "0"},
    )
    (site_packages,) = tmp_path.glob("venv/lib/python*/site-packages")
    installed = Version(site_packages, python)

    with Broker(installed, tmp_path) as broker:
        installed.run("tests.compat.scenario", broker.address, "", "populate")
        broker.stop()
        assert broker.logged_errors() == []
    with Broker(installed, tmp_path, log_format="console") as broker:
        installed.run("tests.compat.scenario", broker.address, "", "check")
        server = f"--server={broker.address}"
        installed.run("plait", "publish", "orders", "hello", server)
        assert installed.run("plait", "consume", "orders", "--max=1", server) == "hello\n"
        assert "orders" in installed.run("plait", "queue", "list", server)
        assert "--max-deliveries" in installed.run("plait", "queue", "create", "--help")
        assert "plait_ready 1" in broker.get("/metrics")
        broker.stop()


@pytest.mark.verify
@pytest.mark.parametrize("python", ["3.11", "3.15"])
@pytest.mark.parametrize(
    "platforms", [("manylinux_2_28", "manylinux_2_17", "manylinux2014"), ("musllinux_1_2", "musllinux_1_1")]
)
def test_every_dependency_has_a_wheel(tmp_path, python, platforms):
    names = [each.partition("==")[0] for each in minimum_versions()]
    flags = [
        "--only-binary=:all:",
        f"--python-version={python}",
        *(f"--platform={each}_x86_64" for each in platforms),
    ]
    command = [sys.executable, "-m", "pip", "download", "--dest", tmp_path, "-c", ROOT / "constraints.txt"]
    subprocess.run([*command, *flags, *names], check=True)
    assert len(list(tmp_path.glob("*.whl"))) >= len(names)
