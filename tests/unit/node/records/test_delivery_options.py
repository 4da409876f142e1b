"""Parsing delivery options from a batch and combining them with queue settings."""

from __future__ import annotations

from typing import Any

import pytest

from cluster.model.topic_settings import QueueSettings
from node.delivery.attributes import RecordAttributes
from node.records.delivery_options import OptionRun, option_runs_of, resolve_attributes
from plait.wire.batch import BatchBuilder, read_header
from plait.wire.errors import BadRequest
from plait.wire.headers.delivery import Delivery

PLAIN = QueueSettings()
NOW = 1_000_000


def batch_of(*asked: Delivery, compression: str = "none") -> bytes:
    builder = BatchBuilder(compression=compression)
    for each in asked:
        builder.append(b"x", headers=each.headers(), timestamp_ms=1)
    return builder.build()


def resolve(settings: QueueSettings, *asked: Delivery) -> list[RecordAttributes]:
    batch = batch_of(*asked)
    return list(resolve_attributes(option_runs_of(batch, read_header(batch), settings), NOW, settings))


@pytest.mark.parametrize("compression", ["none", "gzip", "zstd"])
def test_equal_adjacent_options_merge_unless_they_have_a_dedup_id(compression: str) -> None:
    asked = [Delivery(priority=1), Delivery(priority=1), Delivery(), Delivery(dedup="a"), Delivery(dedup="a")]
    batch = batch_of(*asked, compression=compression)
    assert option_runs_of(batch, read_header(batch), PLAIN) == [
        OptionRun(0, 1, asked[0]),
        OptionRun(2, 2, Delivery()),
        OptionRun(3, 3, asked[3]),
        OptionRun(4, 4, asked[4]),
    ]


def test_plain_batch_has_no_options() -> None:
    batch = batch_of(Delivery(), Delivery())
    assert option_runs_of(batch, read_header(batch), PLAIN) == []
    builder = BatchBuilder()
    builder.append(b"plait. is in the value", timestamp_ms=1)
    assert (
        list(resolve_attributes(option_runs_of(builder.build(), read_header(builder.build()), PLAIN), NOW, PLAIN))
        == []
    )


def test_queue_delay_and_ttl_are_defaults() -> None:
    settings = QueueSettings(delay_ms=500, message_ttl_ms=2_000)
    assert resolve(settings, Delivery(), Delivery()) == [RecordAttributes(0, 1, NOW + 500, NOW + 2_500)]
    assert resolve(settings, Delivery(delay_ms=0, ttl_ms=9)) == [RecordAttributes(0, 0, 0, NOW + 9)]
    assert resolve(settings, Delivery(ttl_ms=9_000)) == [RecordAttributes(0, 0, NOW + 500, NOW + 2_500)]
    at = Delivery(deliver_at_ms=NOW + 9)
    assert resolve(settings, at) == [RecordAttributes(0, 0, NOW + 9, NOW + 2_009)], "overrides the queue delay"


@pytest.mark.parametrize(
    ("asked", "meant"),
    [
        (Delivery(delay_ms=7), (NOW + 7, 0)),
        (Delivery(deliver_at_ms=NOW + 9, delay_ms=7), (NOW + 9, 0)),
        (Delivery(deliver_at_ms=NOW + 9, ttl_ms=1), (NOW + 9, NOW + 10)),
        (Delivery(deliver_at_ms=NOW - 9, ttl_ms=1), (0, NOW + 1)),
        (Delivery(expires_at_ms=NOW + 3, ttl_ms=5), (0, NOW + 3)),
        (Delivery(ttl_ms=0), (0, NOW)),
    ],
)
def test_delay_and_ttl_resolve_to_absolute_times(asked: Delivery, meant: tuple[int, int]) -> None:
    assert resolve(PLAIN, asked) == [RecordAttributes(0, 0, *meant)]


def test_past_delivery_time_is_ignored_and_dedup_id_gets_a_window() -> None:
    assert resolve(PLAIN, Delivery(deliver_at_ms=NOW)) == []
    (attributes,) = resolve(QueueSettings(dedup_window_ms=50), Delivery(dedup="a"))
    assert (attributes.dedup, attributes.dedup_until_ms, attributes.is_plain) == ("a", NOW + 50, False)


def test_invalid_option_error_names_the_record() -> None:
    builder = BatchBuilder()
    headers: list[Any] = [("plait.priority", b"11")]
    builder.append(b"a", timestamp_ms=1)
    builder.append(b"b", headers=headers, timestamp_ms=1)
    batch = builder.build()
    with pytest.raises(BadRequest, match="record 1 of the batch"):
        option_runs_of(batch, read_header(batch), PLAIN)
