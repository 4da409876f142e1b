"""The Redis suites, and servers on the port that they expect."""

from __future__ import annotations

import sys

from tests.compare import brokers, install
from tests.compare.processes import Processes
from tests.conformance.sources import Source
from tests.conformance.suite import Suite
from tests.conformance.tcl_suite import TclSuite

PEER = f"Redis {install.REDIS_VERSION}"
HOST, PORT = "127.0.0.1", 6379
REDIS_PY = Source("PyPI", "redis", "8.2.1")
REDIS = Source("Debian", "redis", "5:8.0.2-3+deb13u3")
REQUIREMENTS = (f"redis=={REDIS_PY.version}", "pytest==9.2.0", "pytest-asyncio", "pytest-timeout==2.4.0")


def _redis_py(protocol: int, *files: str, selected: str = "") -> Suite:
    url = f"redis://{HOST}:{PORT}/0"
    options = (f"--protocol={protocol}", f"--redis-url={url}", f"--redis-mod-url={url}", "-m", "not onlycluster")
    return Suite(REDIS_PY, (*options, *(f"tests/test_{name}.py" for name in files)), selected=selected)


SUITES = {
    "redis-py-streams-resp2": _redis_py(2, "commands", selected="test_x"),
    "redis-py-streams-resp3": _redis_py(3, "commands", selected="test_x"),
    "redis-py-pubsub-resp2": _redis_py(2, "pubsub"),
    "redis-py-pubsub-resp3": _redis_py(3, "pubsub"),
    "redis-py-lock": _redis_py(3, "lock"),
    "redis-stream": TclSuite(REDIS, "unit/type/stream", PORT),
    "redis-stream-cgroups": TclSuite(REDIS, "unit/type/stream-cgroups", PORT),
    "redis-pubsub": TclSuite(REDIS, "unit/pubsub", PORT),
    "walrus": Suite(Source("PyPI", "walrus", "0.9.8"), ("walrus/tests/streams.py",)),
}


def install_peer() -> None:
    install.redis()


def start_peer(processes: Processes, port: int = PORT) -> None:
    processes.spawn(install.redis() / "bin/redis-server", "--bind", HOST, "--port", port, "--save", "")
    brokers.wait_for_ports(processes, [port])


def start_plait(processes: Processes, port: int = PORT) -> None:
    ready = processes.folder / "ready.json"
    flags = ["--redis", f"{HOST}:{port}", "--native", "127.0.0.1:0", "--data", processes.folder / "data"]
    processes.spawn(sys.executable, "-m", "plait", "serve", *flags, "--ready-file", ready, cwd=install.ROOT)
    processes.wait_until(ready.exists, "the ready file")
