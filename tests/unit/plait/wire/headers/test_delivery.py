"""Delivery options encoded as record headers."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.wire.errors import BadRequest
from plait.wire.headers.delivery import NAME_BYTES_MAX, PRIORITY_MAX, TIME_MS_MAX, Delivery, read_delivery

TIMES = st.integers(0, TIME_MS_MAX)
NAMES = st.text(max_size=NAME_BYTES_MAX).filter(lambda name: len(name.encode()) <= NAME_BYTES_MAX)


@given(
    st.builds(
        Delivery,
        TIMES,
        st.none() | TIMES,
        TIMES,
        st.none() | TIMES,
        st.integers(0, PRIORITY_MAX),
        NAMES,
        NAMES,
    )
)
def test_delivery_options_round_trip(asked: Delivery) -> None:
    headers = [("mine", b"1"), *asked.headers(), ("plait.other", b"2")]
    assert read_delivery(headers) == (asked if asked != Delivery() else None)


def test_unrelated_headers_are_ignored() -> None:
    assert read_delivery([]) is None
    assert read_delivery([("plait.reply-to", b"q"), ("x", None)]) is None


def test_first_duplicate_header_wins() -> None:
    assert read_delivery([("plait.priority", b"3"), ("plait.priority", b"nonsense")]) == Delivery(priority=3)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("plait.priority", b"10"),
        ("plait.priority", b"-1"),
        ("plait.priority", b""),
        ("plait.priority", None),
        ("plait.ttl", b"1.5"),
        ("plait.ttl", b" 7"),
        ("plait.delay", "٣".encode()),
        ("plait.delay", b"9" * 5_000),
        ("plait.deliver-at", str(TIME_MS_MAX + 1).encode()),
        ("plait.group", b""),
        ("plait.group", b"\xff"),
        ("plait.dedup", b"x" * (NAME_BYTES_MAX + 1)),
    ],
)
def test_invalid_option_is_rejected_by_name(name: str, value: bytes | None) -> None:
    with pytest.raises(BadRequest, match=name.replace(".", r"\.")):
        read_delivery([(name, value)])


@pytest.mark.parametrize("asked", [Delivery(priority=10), Delivery(ttl_ms=-1), Delivery(group="ä" * 65)])
def test_out_of_range_options_cannot_be_encoded(asked: Delivery) -> None:
    with pytest.raises(BadRequest):
        asked.headers()
