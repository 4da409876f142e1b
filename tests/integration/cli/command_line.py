"""Runs the CLI against a broker."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

from plait.broker_process import PLAIT

ROOT = Path(__file__).resolve().parents[3]
COMMAND_S = 60
"""Timeout for one command."""


def environment(**variables: str) -> dict[str, str]:
    """Variables for a command of this checkout."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("PLAIT_")}
    return kept | {"PYTHONPATH": str(ROOT)} | variables


def run_cli(arguments, *, stdin, env, cwd, timeout_s):
    return subprocess.run(
        [*PLAIT, *arguments], input=stdin, capture_output=True, env=env, cwd=cwd, timeout=timeout_s
    )


class CommandLine:
    """Runs `plait ...` against one broker."""

    def __init__(self, server: str) -> None:
        self.server = server
        self.aside = ""
        """Standard error of the last command."""

    def run(self, *arguments: str, given: bytes = b"", code: int = 0, folder: Path | None = None) -> str:
        """Run a command, check its exit code and return its output."""
        env = environment(PLAIT_SERVER=self.server)
        done = run_cli(arguments, stdin=given, env=env, cwd=folder, timeout_s=COMMAND_S)
        assert done.returncode == code, (done.returncode, done.stdout, done.stderr)
        self.aside = done.stderr.decode()
        return (done.stdout if code == 0 else done.stderr).decode()

    def json(self, *arguments: str) -> object:
        """Run a command and parse its JSON output."""
        return json.loads(self.run(*arguments, "--json"))
