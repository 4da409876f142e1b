"""Runs one suite on a new broker, in a network namespace that has only a loopback interface.

The suites connect to localhost:5672 and other fixed addresses. In the namespace they reach no other server.
"""

from __future__ import annotations

import importlib
import json
import shutil
import socket
import sys
from dataclasses import replace
from pathlib import Path

from tests.compare import install
from tests.compare.processes import CompareFailed, Processes
from tests.conformance.suite import Results, listed_exceptions
from tests.conformance.tcl_suite import TclSuite


def run_isolated(
    protocol: str, suite: str, broker: str, python: Path, pattern: str, folder: Path, shards: int = 1
) -> Results:
    """`broker` is "plait" or "peer". Logs stay in `folder`. Raises CompareFailed."""
    shutil.rmtree(folder, ignore_errors=True)
    namespace = ("setpriv", "--pdeathsig", "KILL", "unshare", "--map-root-user", "--net")
    command = ("env", f"PLAIT_COMPARE_CACHE={install.cache()}", sys.executable, "-m", __name__)
    install.run(*namespace, *command, protocol, suite, broker, python, pattern, folder, str(shards))
    return json.loads((folder / "results.json").read_text())


def _main(protocol: str, suite: str, broker: str, python: str, pattern: str, folder: str, shards: str) -> None:
    if Path("/proc/net/route").read_text().count("\n") > 1 or "lo" not in dict(socket.if_nameindex()).values():
        raise CompareFailed("this is not a new network namespace. Run scripts/conformance instead.")
    install.run("ip", "link", "set", "lo", "up")
    plan = importlib.import_module(f"tests.conformance.{protocol}")
    tests = plan.SUITES[suite]
    if broker == "plait" and isinstance(tests, TclSuite):
        tests = replace(tests, skipped=tuple(listed_exceptions(suite)))
    with (
        Processes(Path(folder, "broker"), {"PLAIT_SHARDS": shards}) as brokers,
        Processes(Path(folder, "client")) as clients,
    ):
        (plan.start_plait if broker == "plait" else plan.start_peer)(brokers)
        results = tests.run(clients, Path(python), pattern)
    Path(folder, "results.json").write_text(json.dumps(results, indent=1))


if __name__ == "__main__":
    try:
        _main(*sys.argv[1:])
    except CompareFailed as error:
        sys.exit(str(error))
