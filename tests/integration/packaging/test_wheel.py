"""The wheel installs a single top-level package and can run a broker."""

from __future__ import annotations

import fcntl
import json
import os
import subprocess
import sys
import venv
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import plait.blocking
from plait.common.child_process import kill_and_reap
from tests import workers

ROOT = Path(__file__).resolve().parents[3]
SERVER_PACKAGES = ("replication", "cluster", "node", "gateways", "server")
COMPILED_WHEEL = os.environ.get("TEST_WHEEL", "")
COMMAND_S = 120
"""Timeout for one command."""

pytestmark = pytest.mark.slow


class Installed:
    """An environment with Plait's wheel in it, and nothing of the checkout."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.bin = folder / "bin"
        (self.site_packages,) = (folder / "lib").glob("python*/site-packages")

    def run(self, program: str, *arguments: str, given: str = "", **variables: str) -> str:
        """What a program of the environment prints."""
        done = subprocess.run(
            [self.bin / program, *arguments],
            input=given,
            capture_output=True,
            text=True,
            timeout=COMMAND_S,
            cwd=self.folder,
            env=clean_environment() | variables,
        )
        assert done.returncode == 0, f"{program} {' '.join(arguments)}: {done.stdout}\n{done.stderr}"
        return done.stdout


def clean_environment() -> dict[str, str]:
    """This process's variables without what would lead back to the checkout."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "PLAIT"))}


def build_wheel(folder: Path) -> Path:
    """Build a pure Python wheel of this checkout."""
    subprocess.run(
        [sys.executable, "-m", "build", "--wheel", "--no-isolation", "--outdir", folder, ROOT],
        check=True,
        capture_output=True,
        timeout=COMMAND_S,
        env=clean_environment() | {"CC": str(folder / "no-compiler")},
    )
    (built,) = folder.glob("*.whl")
    return built


def install(wheel: Path, folder: Path) -> None:
    venv.create(folder, clear=True, symlinks=True)
    pip = (sys.executable, "-m", "pip", "--python", folder / "bin" / "python", "--disable-pip-version-check")
    subprocess.run(
        [*pip, "install", "--quiet", "--no-compile", "--constraint", ROOT / "constraints.txt", wheel],
        check=True,
        timeout=COMMAND_S,
        env=clean_environment(),
    )


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Installed:
    """An empty environment with the wheel of `scripts/verify compiled` or a new one. All workers share it."""
    base = tmp_path_factory.getbasetemp()
    folder = (base.parent if workers.count > 1 else base) / "wheel"
    folder.mkdir(exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "installed").exists():
            install(Path(COMPILED_WHEEL) if COMPILED_WHEEL else build_wheel(folder), folder / "environment")
            (folder / "installed").touch()
    return Installed(folder / "environment")


@contextmanager
def broker(installed: Installed, folder: Path) -> Iterator[str]:
    """Run `plait serve` from the wheel, yield its address and check that it exits cleanly."""
    ready_file = folder / "ready.json"
    process = subprocess.Popen(
        [
            *(installed.bin / "plait", "serve", "--native", "127.0.0.1:0"),
            *("--data", folder / "data", "--ready-file", ready_file),
        ],
        cwd=folder,
        env=clean_environment(),
        stderr=subprocess.PIPE,
        text=True,
    )
    assert process.stderr is not None
    try:
        said: list[str] = []
        for line in process.stderr:
            said.append(line)
            if "is ready" in line:
                break
        assert ready_file.exists(), "".join(said)
        ready = json.loads(ready_file.read_text())
        assert ready["build"] == ("compiled" if COMPILED_WHEEL else "pure Python")
        yield ready["native"]
        process.terminate()
        _, rest = process.communicate(timeout=COMMAND_S)
        assert process.returncode == 0, rest
        assert not ready_file.exists()
    finally:
        kill_and_reap(process)


def test_the_wheel_adds_nothing_but_plait(installed: Installed) -> None:
    (metadata,) = installed.site_packages.glob("plait-*.dist-info")
    lines = (metadata / "RECORD").read_text().splitlines()
    tops = {line.split(",")[0].split("/")[0] for line in lines}
    assert tops == {"plait", metadata.name, ".."}
    scripts = [line.split(",")[0] for line in lines if line.startswith("..")]
    assert [Path(script).name for script in scripts] == ["plait"]
    assert not [name for name in SERVER_PACKAGES if (installed.site_packages / name).exists()]


def test_the_wheel_holds_the_whole_server_and_no_tests(installed: Installed) -> None:
    server = installed.site_packages / "plait" / "_server"
    assert sorted(each.name for each in server.iterdir()) == sorted(SERVER_PACKAGES)
    for package in SERVER_PACKAGES:
        wanted = {str(path.relative_to(ROOT)) for path in (ROOT / package).rglob("*.py")}
        assert {str(path.relative_to(server)) for path in (server / package).rglob("*.py")} == wanted
    assert not (installed.site_packages / "plait" / "tests").exists()
    assert (installed.site_packages / "plait" / "py.typed").exists()


def test_the_servers_packages_cannot_be_imported_by_others(installed: Installed) -> None:
    ask = "import importlib.util as u, plait; print([n for n in {} if u.find_spec(n)])"
    assert installed.run("python", "-c", ask.format(SERVER_PACKAGES)).strip() == "[]"


def test_the_sdk_loads_nothing_of_the_server(installed: Installed) -> None:
    ask = "import plait; plait.connect, plait.blocking; print(open('/proc/self/maps').read())"
    mapped = installed.run("python", "-c", ask)
    assert ("/plait/wire/" in mapped) == bool(COMPILED_WHEEL)
    assert "/plait/_server/" not in mapped


def test_broker_runs_from_the_wheel_and_persists_data(installed: Installed, tmp_path: Path) -> None:
    with broker(installed, tmp_path) as address:
        installed.run("plait", "queue", "create", "orders", PLAIT_SERVER=address)
        installed.run("plait", "publish", "orders", "--from", "-", given="one\ntwo\n", PLAIT_SERVER=address)
    with broker(installed, tmp_path) as address:
        installed.run("plait", "publish", "orders", "three", PLAIT_SERVER=address)
        printed = installed.run("plait", "consume", "orders", "--max", "3", PLAIT_SERVER=address)
    assert printed.split() == ["one", "two", "three"]


def test_every_command_loads_without_the_server(installed: Installed) -> None:
    program = """
import sys
sys.modules.update(fcntl=None, resource=None)  # as on Windows
from plait.cli.app import build, run
for command in build():
    if command not in ("serve", "bench") and not command.startswith("-"):
        assert run([command, "--help"]) == 0, command
del sys.modules["fcntl"], sys.modules["resource"]
assert run(["bench", "--help"]) == 0
assert run(["queu", "list"]) == 2
"""
    assert "rabbitmq" in installed.run("python", "-c", program)


@pytest.mark.verify
def test_a_rabbitmq_export_is_imported_from_the_wheel(installed: Installed, tmp_path: Path) -> None:
    export = json.dumps({"queues": [{"name": "orders", "vhost": "shop", "arguments": {"x-max-length": 5}}]})
    with broker(installed, tmp_path) as address:
        installed.run("plait", "import", "rabbitmq", "-", given=export, PLAIT_SERVER=address)
        assert "shop.orders" in installed.run("plait", "queue", "list", PLAIT_SERVER=address)


def test_tokens_without_pyjwt_name_the_extra(installed: Installed, tmp_path: Path) -> None:
    with (
        broker(installed, tmp_path) as address,
        plait.blocking.connect(address) as client,
        pytest.raises(plait.BadRequest, match=r"plait\[oidc\]"),
    ):
        client.add_issuer("main", url="url", audience="plait", keys="{}")


def test_only_buckets_need_the_archive_extra(installed: Installed, tmp_path: Path) -> None:
    with broker(installed, tmp_path) as address:
        assert "checkpoint 1 " in installed.run(
            "plait", "backup", f"file://{tmp_path}/archive", PLAIT_SERVER=address
        )
    code = "from plait.tools.backup.archive.location import check_url; check_url('s3://bucket')"
    with pytest.raises(AssertionError, match=r"plait\[archive\]"):
        installed.run("python", "-c", code)
