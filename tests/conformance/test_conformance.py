"""How scripts/conformance reads reports and compares them."""

from __future__ import annotations

from xml.etree import ElementTree

from tests.conformance.main import differences
from tests.conformance.suite import FAILED, PASSED, SKIPPED, read_junit
from tests.conformance.tcl_suite import read_log


def test_reads_reports_of_pytest_and_node():
    report = """<testsuites>
      <testsuite name="pytest">
        <testcase classname="t" name="good"/>
        <testcase classname="t" name="teardown"/>
        <testcase classname="t" name="teardown"><error message="late"/></testcase>
        <testcase classname="t" name="unused"><skipped/></testcase>
      </testsuite>
      <testsuite name="outer"><testsuite name="inner">
        <testcase classname="test" name="bad"><failure message="no"/></testcase>
      </testsuite></testsuite>
    </testsuites>"""
    assert read_junit(ElementTree.fromstring(report)) == {
        "t.good": (PASSED, ""),
        "t.teardown": (FAILED, "late"),
        "t.unused": (SKIPPED, ""),
        "outer.inner.bad": (FAILED, "no"),
    }


def test_failed_skipped_and_missing_tests_need_a_reason():
    peer = dict.fromkeys(["good", "failed", "skipped", "missing", "known[1]"], (PASSED, "")) | {
        "bad": (FAILED, "")
    }
    plait = {"good": (PASSED, ""), "skipped": (SKIPPED, "")} | dict.fromkeys(["failed", "bad"], (FAILED, ""))
    expected = {"failed": None, "skipped": None, "missing": None, "known[1]": "a reason"}
    assert differences(peer, plait, {"known*": "a reason"}) == expected


def test_reads_the_log_of_the_tcl_tests():
    log = """[ok]: good (3 ms)
[err]: twice in tests/unit/type/stream.tcl
Expected 1
[ok]: twice (0 ms)
[ignore]: slow: Tag: needs:debug denied
[TIMEOUT]: clients state report follows.
sock5 => (IN PROGRESS) blocked
"""
    assert read_log(log) == {
        "good": (PASSED, ""),
        "twice": (FAILED, "Expected 1"),
        "slow: Tag: needs:debug denied": (SKIPPED, ""),
        "blocked": (FAILED, "timed out"),
    }
