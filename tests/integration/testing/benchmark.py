"""Prints what `plait_broker` adds to a test: python -m tests.integration.testing.benchmark"""

import tempfile
from collections import Counter
from pathlib import Path
from statistics import median

import pytest

TESTS = """
import pytest

pytestmark = pytest.mark.parametrize("number", range(100))

def test_without_the_fixture(number):
    pass

def test_that_leaves_a_queue(plait_broker, number):
    with plait_broker.connect_blocking() as client:
        client.queue("orders").publish("one")

def test_that_also_moves_time_in_the_default_namespace(plait_broker, number):
    with plait_broker.connect_blocking(namespace="") as client:
        plait_broker.advance_time(3600)
        client.queue("orders").publish("one")
"""


class Durations(Counter):
    def pytest_runtest_logreport(self, report):
        if report.when != "call":
            self[report.head_line] += report.duration

    __hash__ = object.__hash__


def main():
    durations = Durations()
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "test_it.py").write_text(TESTS)
        assert pytest.main(["-q", "-p", "no:asyncio", folder], [durations]) == 0
    for test in dict.fromkeys(name.partition("[")[0] for name in durations):
        seconds = median(each for name, each in durations.items() if name.startswith(test))
        print(f"{test}: setup and teardown take {seconds * 1_000:.1f} ms (median)")


if __name__ == "__main__":
    main()
