"""Runs one client's tests and reads their results."""

from __future__ import annotations

import shutil
import subprocess
import tomllib
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from tests.compare.processes import Processes
from tests.conformance.sources import Source

TEST_TIMEOUT_S = 45
SUITE_TIMEOUT_S = 3600
PASSED, FAILED, SKIPPED = "passed", "failed", "skipped"

Results = dict[str, tuple[str, str]]
"""Maps a test's name to its outcome and error message."""


@dataclass(frozen=True)
class Suite:
    source: Source
    arguments: tuple[str, ...]
    """For pytest, or for `node --test` if the source is from npm."""
    excluded: tuple[str, ...] = ()
    """pytest keywords of tests that are not run."""
    replaced: tuple[tuple[str, str], ...] = ()
    """Paths in the source tree, each with the file in this directory that replaces it."""
    variables: tuple[str, ...] = ()
    """Environment variables, as NAME=VALUE."""
    selected: str = ""
    """A pytest keyword; only the tests that have it are run."""

    def run(self, processes: Processes, python: Path, pattern: str) -> Results:
        """Run the tests whose names contain `pattern`. Raises CompareFailed if the suite gives no report."""
        tree, report = processes.folder / "source", processes.folder / "report.xml"
        shutil.copytree(self.source.unpacked(), tree)
        for path, replacement in self.replaced:
            shutil.copy(Path(__file__).parent / replacement, tree / path)
        if self.source.registry == "npm":
            command = ["node", "--test", "--test-concurrency=1", f"--test-timeout={TEST_TIMEOUT_S * 1000}"]
            command += ["--test-reporter=junit", f"--test-reporter-destination={report}"]
            command += [f"--test-name-pattern={pattern}"] if pattern else []
        else:
            keywords = [f"({word})" for word in (pattern, self.selected) if word]
            keywords += [f"not {word}" for word in self.excluded]
            command = [python, "-m", "pytest", "-v", "--tb=short", f"--rootdir={tree}", f"--junitxml={report}"]
            command += [f"--timeout={TEST_TIMEOUT_S}", "-o", "log_cli=false", "-k", " and ".join(keywords)]
        try:
            processes.spawn("env", *self.variables, *command, *self.arguments, cwd=tree).wait(SUITE_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            raise processes.failure(f"the suite did not finish within {SUITE_TIMEOUT_S} s") from None
        if not report.exists():
            raise processes.failure("the suite wrote no report")
        return read_junit(ElementTree.parse(report).getroot())


def listed_exceptions(suite: str) -> dict[str, str]:
    """Map name patterns of the tests that cannot pass on Plait to the reasons."""
    return tomllib.loads(Path(__file__).with_name("exceptions.toml").read_text()).get(suite, {})


def read_junit(element: ElementTree.Element, prefix: str = "") -> Results:
    """Read a report of pytest, which names classes, or of Node.js, which nests suites."""
    results: Results = {}
    for child in element:
        name = child.get("name", "")
        if child.tag in ("testsuite", "undefined"):  # Node.js writes the latter for a suite that timed out
            results |= read_junit(child, prefix if name == "pytest" else f"{prefix}{name}.")
        elif child.tag == "testcase":
            name = f"{prefix or child.get('classname', '') + '.'}{name}"
            if errors := [*child.iter("failure"), *child.iter("error")]:
                results[name] = FAILED, errors[0].get("message", "")
            else:
                results.setdefault(name, (PASSED if child.find("skipped") is None else SKIPPED, ""))
    return results
