"""Validation of names and namespaces."""

from __future__ import annotations

import pytest

from cluster.model import names
from plait.wire.errors import NameInvalid

CHECKS = [names.check_topic_name, names.check_queue_name, names.check_subscription_name]


@pytest.mark.parametrize("check", CHECKS)
@pytest.mark.parametrize(
    "name",
    ["a", "...", ".a", "plait", "plaits.x", "a/b c\n", "me@host:5672", "x" * 255, "n" * 40 + "." + "€" * 85],
)
def test_valid_names_are_accepted(check, name):
    assert check(name) == name


@pytest.mark.parametrize("check", CHECKS)
@pytest.mark.parametrize(
    "name",
    [
        "",
        ".",
        "..",
        "a\x00",
        "a\x1f",
        "\ud800",
        "plait.x",
        "plait.",
        "é" * 128,
        "a@0123456789abcdef:1",
        None,
        5,
        b"a",
    ],
)
def test_invalid_names_are_rejected(check, name):
    with pytest.raises(NameInvalid):
        check(name)


@pytest.mark.parametrize("namespace", ["", "a", "test_1-b", "plaits", "x" * 40])
def test_valid_namespaces_are_accepted(namespace):
    assert names.check_namespace(namespace) == namespace


@pytest.mark.parametrize("namespace", ["a.b", "a b", "x" * 41, "plait", "..", None])
def test_invalid_namespaces_are_rejected(namespace):
    with pytest.raises(NameInvalid):
        names.check_namespace(namespace)


def test_namespace_prefix_round_trips():
    full = names.qualified("team", "orders")
    assert full == "team.orders"
    assert names.unqualified("team", full) == "orders"
    assert names.unqualified("tea", full) is None
    assert names.unqualified("", full) == full
    assert names.qualified("", "orders") == "orders"


def test_the_message_names_the_limit():
    with pytest.raises(NameInvalid, match=r"256 bytes.*at most 255"):
        names.check_topic_name("shop." + "x" * 256)
