"""scripts/compose-check without a Docker engine."""

import os
import re
import subprocess

import pytest

from tests.integration.clusters import free_port
from tests.tidy.repository import ROOT


@pytest.mark.verify
def test_without_an_engine_the_containers_are_skipped_and_processes_serve_every_port(tmp_path):
    (tmp_path / "docker").write_text("#!/bin/sh\nexit 1\n")
    (tmp_path / "docker").chmod(0o755)
    variables = set(re.findall(r"NODE\d\w*_PORT", (ROOT / "docker-compose.yml").read_text()))
    ports = {name: str(free_port()) for name in variables}
    result = subprocess.run(
        [ROOT / "scripts/compose-check"],
        env=os.environ | ports | {"PATH": f"{tmp_path}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 77, result.stdout + result.stderr
    assert "SKIPPED: image and containers (no Docker engine responds)" in result.stdout.splitlines()[-1]
    assert "all checks passed" not in result.stdout
    for name, port in ports.items():
        assert f"(port {port})" in result.stdout, name
