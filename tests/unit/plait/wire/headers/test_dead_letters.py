"""Dead-letter headers record the reason and earlier dead-letter events."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from plait.wire.headers.dead_letters import (
    EARLIER,
    EARLIER_DEATHS_MAX,
    PREFIX,
    WORD_BYTES_MAX,
    Death,
    died,
    read_deaths,
)

FIRST = Death("rejected", "orders", 7, 2, 5_000, 4_000)
SECOND = Death("expired", "orders", 12, 0, 9_000)


def test_first_dead_letter_event_is_recorded_in_headers() -> None:
    headers = died([("mine", b"1")], FIRST)
    assert dict(headers) == {
        "mine": b"1",
        "plait.dead-letter.reason": b"rejected",
        "plait.dead-letter.queue": b"orders",
        "plait.dead-letter.offset": b"7",
        "plait.dead-letter.deliveries": b"2",
        "plait.dead-letter.time": b"5000",
        "plait.dead-letter.first-delivery": b"4000",
    }
    assert read_deaths(headers) == [FIRST]
    assert read_deaths([("mine", b"1")]) == []


def test_each_event_keeps_its_partition_beside_those_of_an_older_broker() -> None:
    events = [FIRST._replace(partition=partition) for partition in (3, None, 0, 12)]
    headers: list[tuple[str, bytes | None]] = []
    for event in events:
        headers = died(headers, event)
    assert read_deaths(headers) == events[::-1]
    lines = (dict(headers)[EARLIER] or b"").split(b"\n")
    assert [len(line.split(b" ")) for line in lines] == [6] * 3, "0.5.0 reads only such lines"


@given(st.binary(max_size=20) | st.just(b"9" * 5_000), st.binary(), st.booleans())
def test_forged_partitions_do_not_reach_a_new_event(partition: bytes, earlier: bytes, has_event: bool) -> None:
    forged = [(PREFIX + "partition", partition), (PREFIX + "earlier-partitions", earlier)]
    assert read_deaths(forged) == []
    headers = died([*(FIRST.headers() if has_event else ()), *forged], SECOND._replace(partition=2))
    assert [value for name, value in headers if name == PREFIX + "partition"] == [b"2"]
    assert len(dict(headers).get(PREFIX + "earlier-partitions") or b"") < 10


def test_dead_letter_history_is_bounded() -> None:
    headers = died(died([], FIRST), SECOND)
    assert read_deaths(headers) == [SECOND, FIRST]
    assert dict(headers)["plait.dead-letter.time"] == b"9000"
    assert "plait.dead-letter.first-delivery" not in dict(headers)
    for number in range(50):
        headers = died(headers, SECOND._replace(offset=number))
    deaths = read_deaths(headers)
    assert [death.offset for death in deaths] == list(range(49, 49 - 1 - EARLIER_DEATHS_MAX, -1))


@given(st.lists(st.tuples(st.sampled_from(["reason", "queue", "offset", "time", "earlier", "x"]), st.binary())))
def test_arbitrary_history_header_is_parsed_and_stays_bounded(said: list[tuple[str, bytes]]) -> None:
    forged = [(PREFIX + name, value) for name, value in said]
    headers = died(forged, FIRST)
    assert read_deaths(headers)[0] == FIRST
    assert len(dict(headers).get(EARLIER) or b"") <= (EARLIER_DEATHS_MAX + 1) * 6 * (3 * WORD_BYTES_MAX + 1)
    assert died(headers, SECOND)[-1][0] == EARLIER


@given(st.text(" \n\r%20Aя/", min_size=1, max_size=150))
def test_any_queue_name_survives_in_the_history(name: str) -> None:
    death = FIRST._replace(queue=name)
    assert read_deaths(died(died(died([], death), death), death)) == [death] * 3
