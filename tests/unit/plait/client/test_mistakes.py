"""Error messages for common mistakes in SDK arguments."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest

from plait.client.messages.delivery import DeliveryOptions
from plait.client.messages.types import Received, header_pairs
from plait.client.network.address import parse_addresses
from plait.wire.batch import BatchBuilder, iterate
from plait.wire.errors import BadRequest, SettingInvalid


def test_dead_letter_must_be_a_queue_or_name(plait_broker: Any) -> None:
    with plait_broker.connect_blocking() as client:
        jobs, events = client.queue("jobs"), client.topic("events")
        for call in (
            lambda: client.queue("other", dead_letter=7),
            lambda: jobs.change(dead_letter=7),
            lambda: events.create_subscription("billing", dead_letter=7),
            lambda: events.subscribe("billing", shared=True, dead_letter=7),
        ):
            with pytest.raises(SettingInvalid, match="dead_letter must be a queue or its name, got int") as raised:
                call()
            assert isinstance(raised.value, TypeError)


@pytest.mark.parametrize(
    ("address", "found"),
    [
        ("here", [("here", 4150)]),
        ("here:1, [::1]:2,[::1]", [("here", 1), ("::1", 2), ("::1", 4150)]),
        (["a:1", "b:2"], [("a", 1), ("b", 2)]),
    ],
)
def test_valid_addresses_are_parsed(address: Any, found: list[tuple[str, int]]) -> None:
    assert parse_addresses(address) == found


@pytest.mark.parametrize(
    ("address", "told"),
    [
        ("", "names no broker"),
        ("here:x", "not HOST:PORT"),
        ("here:70000", "not HOST:PORT"),
        ("http://here:4150", "remove the URL scheme and path"),
        (4150, "is not a string"),
        ([4150], "is not a string"),
    ],
)
def test_invalid_address_is_rejected(address: Any, told: str) -> None:
    with pytest.raises(BadRequest, match=told):
        parse_addresses(address)


@pytest.mark.parametrize("headers", [{"a": 7}, {7: b"value"}, [("a", 1.5)]])
def test_headers_are_names_with_text_or_bytes(headers: Any) -> None:
    with pytest.raises(TypeError, match="a header must have a str name"):
        header_pairs(headers, DeliveryOptions())


@pytest.mark.parametrize(
    ("name", "value", "told"),
    [
        ("delay_s", "5", "delay_s must be a number of seconds or a timedelta, got '5'"),
        ("ttl_s", True, "ttl_s must be a number of seconds"),
        ("deliver_at", 1_800_000_000, "deliver_at must be a datetime"),
        ("priority", 9.0, "priority must be an integer"),
        ("priority", True, "priority must be an integer"),
        ("group", b"account-7", "group must be text"),
        ("dedup_id", 4711, "dedup_id must be text"),
    ],
)
def test_delivery_options_are_type_checked(name: str, value: Any, told: str) -> None:
    options: Any = {name: value}
    with pytest.raises(TypeError, match=told):
        header_pairs(None, options)


@pytest.mark.parametrize("seconds", [-1, float("nan"), float("inf"), 1e15])
def test_invalid_delay_is_rejected(seconds: float) -> None:
    with pytest.raises(BadRequest, match="delay_s must be a number of seconds from 0 to"):
        header_pairs(None, DeliveryOptions(delay_s=seconds))


def test_time_before_the_epoch_counts_as_past() -> None:
    long_ago = datetime(1960, 1, 1, tzinfo=UTC)
    assert header_pairs(None, DeliveryOptions(expires_at=long_ago)) == (("plait.expires-at", b"1"),)


def test_message_from_another_protocol_can_be_republished_with_its_headers() -> None:
    """There a header may have no value."""
    builder = BatchBuilder()
    builder.append(b"v", headers=[("seen", None), ("a", b"1")], timestamp_ms=1)
    (record,) = iterate(builder.build())
    assert header_pairs(Received(record, 0).header_items, DeliveryOptions()) == (("seen", None), ("a", b"1"))
