"""The mapping from queue declarations to settings."""

import re

import pytest

from cluster.model.topic_settings import settings_from
from plait.wire.errors import SettingInvalid
from plait.wire.queue_arguments import parse_declaration

QUORUM, STREAM, DLX = {"x-queue-type": "quorum"}, {"x-queue-type": "stream"}, {"x-dead-letter-exchange": ""}


def settings_of(arguments, durable=True):
    declaration = parse_declaration("q", "/", arguments, durable=durable, auto_delete=False)
    return settings_from(declaration.kind, declaration.settings())


@pytest.mark.parametrize(
    ("arguments", "setting", "expected"),
    [
        ({}, "overflow", "refuse"),
        ({"x-max-length-bytes": 2**63 - 1}, "overflow", "drop-oldest"),
        ({"x-max-length": 5} | DLX, "overflow", "dead-letter"),
        (DLX, "expired", "dead-letter"),
        (QUORUM, "max_priority", 9),
        (QUORUM, "max_deliveries", None),
        (QUORUM | DLX, "max_deliveries", 21),
        (QUORUM | DLX | {"x-delivery-limit": -1}, "max_deliveries", None),
        ({"x-single-active-consumer": True}, "single_active_consumer", True),
        (STREAM, "retention_ms", None),
    ],
)
def test_settings(arguments, setting, expected):
    assert getattr(settings_of(arguments), setting) == expected


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"x-message-ttl": -1}, "invalid arg 'x-message-ttl' for queue 'q' in vhost '/': {value_negative,-1}"),
        ({"x-max-priority": 256}, "{value_too_large,256}"),
        ({"x-max-length": "5"}, "expected integer, got longstr"),
        ({"x-expires": True}, "expected integer, got bool"),
        ({"x-queue-type": ["quorum"]}, "{unacceptable_type,array}"),
        ({"x-overflow": "drop-tail"}, "use one of drop-head, reject-publish"),
        ({"x-dead-letter-routing-key": "k"}, "routing_key_but_no_dlx_defined"),
        (STREAM | {"x-max-age": "0s"}, "invalid_max_age"),
        (STREAM | {"x-message-ttl": 1}, "of queue type rabbit_stream_queue"),
        (QUORUM, "invalid property 'non-durable'"),
    ],
)
def test_invalid_declarations(arguments, text):
    with pytest.raises(SettingInvalid, match=re.escape(text)):
        settings_of(arguments, durable=False)


@pytest.mark.parametrize("attributes", [{"a": "x" * 32_768}, {"a": 1.5}, {1: "a"}, {"a": 2**63}, "a"])
def test_attributes_are_flat_and_bounded(attributes):
    with pytest.raises(SettingInvalid, match="setting attributes"):
        settings_from("queue", {"attributes": attributes})
