"""Which time a node chooses. The first reading is its own."""

import pytest

from node.clock.agreement import Reading, choose_time

NOW = 1_700_000_000_000
DAY = 86_400_000


def starting(error_ms, last_ms=NOW - 60_000):
    return Reading(NOW + error_ms, last_ms, False)


def running(error_ms):
    return Reading(NOW + error_ms, NOW, True)


@pytest.mark.parametrize(
    ("readings", "nodes", "expected"),
    [
        ([starting(DAY)], 1, (NOW + DAY, True)),
        ([starting(-NOW)], 1, (NOW - 60_000, False)),
        ([running(-NOW)], 1, (NOW, True)),
        ([starting(DAY), starting(0), starting(0)], 3, (NOW, True)),
        ([running(0), running(DAY), running(DAY)], 3, (NOW + DAY, True)),
        ([starting(DAY), running(0)], 3, (NOW, True)),
        ([running(DAY)], 3, (NOW, True)),
        ([starting(DAY), starting(0)], 3, (NOW, False)),
        ([starting(-DAY), starting(0)], 3, (NOW, False)),
        ([starting(-60_000), starting(0), starting(0)], 5, (NOW, False)),
    ],
)
def test_choice(readings, nodes, expected):
    assert choose_time(readings, nodes) == expected


def test_a_node_without_a_stored_time_does_not_insist_on_its_own_clock():
    right_ms, ahead_ms = 1_700_000_000_000, 1_701_000_000_000
    readings = [Reading(ahead_ms, ahead_ms, False), Reading(right_ms, right_ms, False)]
    assert choose_time(readings, 3, is_guess=True) == (right_ms, False)
