"""How scripts/conformance reads reports and compares them."""

from __future__ import annotations

from xml.etree import ElementTree

from tests.conformance.main import differences
from tests.conformance.suite import FAILED, PASSED, SKIPPED, read_junit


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
