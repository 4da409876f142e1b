"""Broker addresses written as URLs."""

from __future__ import annotations

import pytest

import plait
from plait.client.address import parse_addresses


@pytest.mark.parametrize(
    ("address", "parsed"),
    [
        ("plait://a", [("a", 4150)]),
        ("PLAIT://a:1/", [("a", 1)]),
        ("plait://[::1]", [("::1", 4150)]),
        ("plait://a:1,b:2, plait://[::1]:3", [("a", 1), ("b", 2), ("::1", 3)]),
        (["plait://a:1", "b"], [("a", 1), ("b", 4150)]),
    ],
)
def test_url_is_parsed(address, parsed):
    assert parse_addresses(address) == parsed


@pytest.mark.parametrize(
    "address", ["plait://", "plait://a:1/b", "plait://a?b", "amqp://a", "plait://u:secret@a:x"]
)
def test_other_urls_are_refused_without_showing_a_password(address):
    with pytest.raises(plait.BadRequest, match="HOST:PORT") as raised:
        parse_addresses(address)
    assert "secret" not in str(raised.value)
