"""Run brokers and client programs from this checkout or from a released commit."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Self
from unittest.mock import patch

RELEASES = ("bf10a36", "e57d41de", "8c70b11f", "e93e791d", "b4a92729", "c317a611")
"""The released commits, oldest first."""
LAST_RELEASE = RELEASES[-1]
ROOT = Path(__file__).resolve().parents[2]
FIXTURES = Path(__file__).parent / "fixtures"
TIMEOUT_S = 120


def wait_until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.02)


@dataclass(frozen=True)
class Version:
    """A copy of Plait and the interpreter that runs it."""

    source: Path
    python: str = sys.executable
    prelude: str = ""
    """Python statements that each process runs first."""

    def at(self, epoch_s: int) -> Version:
        """Return this version with a wall clock that reads `epoch_s` now."""
        shift_ns = epoch_s * 10**9 - time.clock_gettime_ns(time.CLOCK_REALTIME)
        return replace(self, prelude=f"import time; time.time_ns = lambda now=time.time_ns: now() + {shift_ns}")

    def spawn(self, module: str, *arguments: object, **options) -> subprocess.Popen[str]:
        program = (
            "import faulthandler, plait, runpy; faulthandler.enable()\n"
            f"assert plait.__path__ == [{str(self.source / 'plait')!r}], plait.__path__\n"
            f"{self.prelude}\nrunpy.run_module({module!r}, run_name='__main__', alter_sys=True)"
        )
        variables = {name: value for name, value in os.environ.items() if not name.startswith("PLAIT_")}
        variables["PYTHONPATH"] = f"{self.source}:{ROOT}"
        command = [self.python, "-P", "-c", program, *map(str, arguments)]
        return subprocess.Popen(command, env=variables, text=True, **options)

    def run(self, module: str, *arguments: object) -> str:
        """Run a module to a successful end and return its standard output."""
        with self.spawn(
            module, *arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, process_group=0
        ) as process:
            try:
                output, errors = process.communicate(timeout=2 * TIMEOUT_S)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGABRT)  # prints a traceback, and ends its children too
                output, errors = process.communicate()
            finally:
                process.kill()
        assert process.returncode == 0, f"{module} from {self.source} failed:\n{errors}"
        return output


CURRENT = Version(ROOT)


def extract_release(folder: Path, commit: str) -> Version:
    extract_paths(folder, commit, "plait", "replication", "cluster", "node", "gateways")
    return Version(folder)


def admitting_old_brokers():
    """Let the current SDK send its plainest requests to a broker before 0.5.0, which it would refuse."""
    return patch("plait.client.network.connection.FEATURES_OF_0_5", ())


def extract_paths(folder: Path, commit: str, *paths: str) -> None:
    checkout = next((each for each in (ROOT, *ROOT.parents) if (each / ".git").exists()), ROOT)  # in build/ too
    archive = subprocess.run(["git", "archive", commit, *paths], cwd=checkout, capture_output=True)
    assert archive.returncode == 0, f"commit {commit} is needed (git fetch --unshallow): {archive.stderr!r}"
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)


class Broker:
    """A `plait serve` process with its data in `folder/data`. Leaving the `with` block kills it."""

    def __init__(self, version: Version, folder: Path, **settings: str) -> None:
        folder.mkdir(exist_ok=True)
        self._ready_file = folder / "ready.json"
        self._log_file = folder / "log"
        defaults = dict.fromkeys(("native", "peer", "http"), "127.0.0.1:0") | {"log_format": "json"}
        values = defaults | {"data": folder / "data", "ready_file": self._ready_file} | settings
        self.settings = values
        self._flags = [f"--{name.replace('_', '-')}={value}" for name, value in values.items()]
        self.start(version)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def start(self, version: Version, *flags: str) -> None:
        self._version = version
        self._ready_file.unlink(missing_ok=True)
        with self._log_file.open("a") as log:
            self._process = version.spawn("plait", "serve", *self._flags, *flags, stderr=log)

    def stop(self) -> None:
        self._process.terminate()
        code, log = self._process.wait(TIMEOUT_S), self._log_file.read_text()
        # The releases can crash when a client connects just as they stop.
        is_known_crash = "trio.ClosedResourceError" in "".join(log.splitlines()[-3:])
        assert code == 0 or (is_known_crash and self._version.source != CURRENT.source), log

    def wait(self) -> int:
        """Wait for the process to exit by itself, and return its exit code."""
        return self._process.wait(TIMEOUT_S)

    @property
    def is_serving(self) -> bool:
        return self._ready_file.exists()

    def ready(self) -> dict:
        """Wait for the ready file and return its contents."""
        wait_until(lambda: self._ready_file.exists() or self._process.poll() is not None, "the broker to start")
        assert self._process.poll() is None, self._log_file.read_text()
        return json.loads(self._ready_file.read_text())

    @property
    def address(self) -> str:
        return self.ready()["native"]

    @property
    def url(self) -> str:
        """The address, with the administrator's login if the broker requires one."""
        if "admin_password_file" not in self.settings:
            return self.address
        return f"plait://admin:{Path(self.settings['admin_password_file']).read_text()}@{self.address}"

    def get(self, path: str) -> str:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self.ready()['http']}{path}", timeout=TIMEOUT_S) as response:
            return response.read().decode()

    def logged_errors(self) -> list[str]:
        lines = self._log_file.read_text().splitlines()
        return [line for line in lines if line.startswith("{") and json.loads(line)["level"] == "error"]
