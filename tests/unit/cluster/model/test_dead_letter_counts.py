"""The header that counts dead-letter events by queue and reason."""

import pytest

from cluster.model.dead_letter_counts import (
    COUNTS,
    COUNTS_BYTES_MAX,
    DeathCount,
    counted,
    counts_header,
    cycle_queues,
    read_counts,
)
from plait.wire.headers.dead_letters import Death, died


def history(*events):
    headers = []
    for time_ms, (queue, reason) in enumerate(events):
        headers = [counts_header(counted(read_counts(headers), DeathCount(queue, reason, 1, time_ms)))]
    return headers


def test_repeated_event_is_counted_and_moves_to_the_front():
    counts = read_counts(history(("work", "rejected"), ("wait", "expired"), ("work", "rejected")))
    assert counts == [DeathCount("work", "rejected", 2, 0, first=True), DeathCount("wait", "expired", 1, 1)]


def test_header_is_bounded_and_keeps_the_first_and_latest_events():
    headers = history(*((f"{number:0250}", "expired") for number in range(100)))
    assert len(headers[0][1]) <= COUNTS_BYTES_MAX
    counts = read_counts(headers)
    assert [int(each.queue) for each in counts] == [*range(99, 100 - len(counts), -1), 0]


def test_a_rejection_ends_the_cycle():
    counts = read_counts(history(("a", "expired"), ("b", "rejected"), ("c", "overflow"), ("d", "max-deliveries")))
    assert cycle_queues(counts) == {"c", "d"}


def test_events_of_dead_letter_queues_are_counted():
    headers = []
    for time_ms in (5, 6):
        headers = died(headers, Death("rejected", "work", 0, 1, time_ms))
    assert read_counts(headers) == [DeathCount("work", "rejected", 2, 5, first=True)]


@pytest.mark.parametrize(
    "value",
    [
        None,
        b"",
        b"{}",
        b"[1]",
        b'[{"queue":"\xff"}]',
        b'[{"x":' + b"[" * 16_000,
        b'[{"queue":"a","reason":"b","count":-1,"time_ms":0}]',
    ],
    ids=range(7),
)
def test_forged_header_is_ignored(value):
    assert read_counts([(COUNTS, value)]) == []
