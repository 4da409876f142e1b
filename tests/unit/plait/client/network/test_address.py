"""Broker addresses written as URLs."""

from __future__ import annotations

import pytest

import plait
from plait.client.network.address import parse_addresses, parse_target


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


def test_scheme_and_decoded_credentials_apply_to_all_addresses():
    target = parse_target("plaits://app%40eu:s%2Cecret:@%C3%A9@a:1,b")
    assert (target.scheme, target.addresses) == ("plaits://", [("a", 1), ("b", 4150)])
    assert (target.credentials.user, target.credentials.password) == ("app@eu", "s,ecret:@é")
    assert "ecret" not in repr(target)


@pytest.mark.parametrize(
    "address",
    [
        "plaits://u:secret,secret@a",
        "plaits://u:secret@a,plait://b",
        "plaits://u:secret%ff@a",
        "plaits://secret@a",
        "amqps://u:secret@a",
        b"plaits://u:secret@a",
    ],
)
def test_malformed_credentials_are_not_shown(address):
    with pytest.raises(plait.BadRequest) as raised:
        parse_target(address)
    assert "secret" not in str(raised.value)
    assert raised.value.__context__ is None


@pytest.mark.parametrize(("address", "told"), [("plait://a", "is plaintext"), ("plaits://a", "No such file")])
def test_bad_tls_arguments_are_refused(address, told):
    with pytest.raises(plait.BadRequest, match=told):
        plait.connect(address, tls_ca="missing.pem")
