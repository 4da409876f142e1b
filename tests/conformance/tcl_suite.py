"""Runs a unit of Redis's Tcl tests on a server that is already running, and reads the results."""

from __future__ import annotations

import re
import shutil
from dataclasses import dataclass
from pathlib import Path

from tests.compare.processes import Processes
from tests.conformance.sources import Source
from tests.conformance.suite import FAILED, PASSED, SKIPPED, Results

TEST_TIMEOUT_S = 300
"""One test sends thousands of writes in turn, and Plait syncs each."""
RESULT = re.compile(r"^\[(ok|err|skip|ignore)\]: (.*?)(?: \(\d+ ms\)| in tests/\S+\.tcl\n(.*))?$", re.MULTILINE)
HUNG = re.compile(r"=> \(IN PROGRESS\) (.*)")
OUTCOMES = {"ok": PASSED, "err": FAILED, "skip": SKIPPED, "ignore": SKIPPED}
UNUSED_SETUP = "    r config resetstat\n"
"""A line of the harness that a new server does not need, and that Plait refuses."""


@dataclass(frozen=True)
class TclSuite:
    source: Source
    unit: str
    port: int
    skipped: tuple[str, ...] = ()
    """Name patterns. The tests share connections, so one that is known to fail would break later ones."""

    def run(self, processes: Processes, python: Path, pattern: str) -> Results:
        """Run the tests whose names match `pattern`. Raises CompareFailed if the suite gives no results."""
        tree = processes.folder / "source"
        shutil.copytree(self.source.unpacked() / "tests", tree / "tests")
        harness = tree / "tests/support/server.tcl"
        harness.write_text(harness.read_text().replace(UNUSED_SETUP, ""))
        command = ["tclsh", "tests/test_helper.tcl", "--host", "127.0.0.1", "--port", self.port]
        command += ["--single", self.unit, "--clients", 1, "--durable", "--timeout", TEST_TIMEOUT_S]
        command += ["--tags", "-needs:debug", *(["--only", f"/{pattern}"] if pattern else [])]
        for glob in self.skipped:
            command += ["--skiptest", f"/^{'.*'.join(map(re.escape, glob.split('*')))}$"]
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
