"""Runs a unit of Redis's Tcl tests on a server that is already running, and reads the results."""

from __future__ import annotations

import re
import shutil
from dataclasses import dataclass
from pathlib import Path

from tests.compare.processes import Processes
from tests.conformance.sources import Source
from tests.conformance.suite import FAILED, PASSED, SKIPPED, TEST_TIMEOUT_S, Results

RESULT = re.compile(r"^\[(ok|err|skip|ignore)\]: (.*?)(?: \(\d+ ms\)| in tests/\S+\.tcl\n(.*))?$", re.MULTILINE)
HUNG = re.compile(r"=> \(IN PROGRESS\) (.*)")
OUTCOMES = {"ok": PASSED, "err": FAILED, "skip": SKIPPED, "ignore": SKIPPED}
UNUSED_SETUP = ("    r function flush\n", "    r config resetstat\n")
"""Lines of the harness that reset state which a new server does not have."""


@dataclass(frozen=True)
class TclSuite:
    source: Source
    unit: str
    port: int

    def run(self, processes: Processes, python: Path, pattern: str) -> Results:
        """Run the tests whose names match `pattern`. Raises CompareFailed if the suite gives no results."""
        tree = processes.folder / "source"
        shutil.copytree(self.source.unpacked() / "tests", tree / "tests")
        harness = tree / "tests/support/server.tcl"
        harness.write_text(re.sub("|".join(UNUSED_SETUP), "", harness.read_text()))
        command = ["tclsh", "tests/test_helper.tcl", "--host", "127.0.0.1", "--port", self.port]
        command += ["--single", self.unit, "--clients", 1, "--durable", "--timeout", TEST_TIMEOUT_S]
        command += ["--tags", "-needs:debug", *(["--only", f"/{pattern}"] if pattern else [])]
        processes.spawn(*command, variables={"TERM": "dumb"}, cwd=tree).wait()
        if not (results := read_log((processes.folder / "0.log").read_text(errors="replace"))):
            raise processes.failure("the suite reported no test")
        return results


def read_log(log: str) -> Results:
    """A test that hangs ends the run. A name that several tests share passes only if all of them pass."""
    results: Results = {}
    for status, name, message in RESULT.findall(log):
        if status == "err" or name not in results:
            results[name] = OUTCOMES[status], message
    return results | dict.fromkeys(HUNG.findall(log), (FAILED, "timed out"))
