"""Users and permissions in the catalogue. Password hashes are never displayed."""

from __future__ import annotations

import cbor2
import pytest

from cluster.auth.patterns import expression_of, rules_of
from cluster.auth.users import PATTERN_CHARACTERS_MAX, TAGS_MAX, Permissions, User
from cluster.model.command_table import CommandUnknown
from cluster.model.commands import decode_command, encode_command
from cluster.model.definition_commands import (
    ClearPermissions,
    CreateVirtualHost,
    DeleteUser,
    PutUser,
    SetPermissions,
)
from plait.wire import errors
from plait.wire.passwords import hash_password
from tests.unit.cluster.logged_catalogue import CatalogueHarness, modern

SECRET = hash_password("open sesame", b"salt", 1_000)


def user(name: str = "kim", password: str = SECRET, *tags: str, keep: bool = False) -> PutUser:
    return PutUser(name, password, keep, list(tags), 5)


@pytest.fixture
def harness() -> CatalogueHarness:
    return modern()


def test_a_user_has_a_password_and_tags(harness):
    assert harness.changes(user("kim", SECRET, "monitoring", "administrator", "monitoring"))
    kept = harness.catalogue.definitions.users.get("kim")
    assert kept == User("kim", SECRET, ("administrator", "monitoring"))
    assert not harness.changes(user("kim", SECRET, "administrator", "monitoring"))
    assert harness.restored().definitions.users.all() == [kept]


def test_a_password_may_be_kept_changed_and_taken_away(harness):
    harness.value(user())
    assert harness.changes(user("kim", "", "management", keep=True))
    assert harness.catalogue.definitions.users.get("kim") == User("kim", SECRET, ("management",))
    harness.value(user("kim", hash_password("another", b"salt", 1_000)))
    harness.value(user("kim", ""))
    assert harness.catalogue.definitions.users.get("kim") == User("kim", "")
    harness.value(user("new", "", keep=True))
    assert harness.catalogue.definitions.users.get("new") == User("new", "")


@pytest.mark.parametrize(
    ("command", "error"),
    [
        (user(""), errors.NameInvalid),
        (user("u" * 256), errors.NameInvalid),
        (user("kim", "plain text"), errors.BadRequest),
        (user("kim", SECRET, "two words"), errors.BadRequest),
        (user("kim", SECRET, *(f"t{number}" for number in range(TAGS_MAX + 1))), errors.BadRequest),
        (PutUser("kim", SECRET, False, [1], 5), errors.BadRequest),  # type: ignore[list-item]
        (DeleteUser("nobody", 5), errors.NotFound),
        (SetPermissions("/", "nobody", "", "", "", 5), errors.NotFound),
        (ClearPermissions("/", "nobody", 5), errors.NotFound),
    ],
)
def test_invalid_command_changes_nothing(harness, command, error):
    harness.refused(command, error)


def test_permissions_are_kept_by_user_and_virtual_host(harness):
    harness.value(user())
    harness.value(CreateVirtualHost("shop", "shop", 5))
    users = harness.catalogue.definitions.users
    assert users.permissions("kim", "/") is None
    assert harness.changes(SetPermissions("/", "kim", "", "orders", ".*", 6))
    assert not harness.changes(SetPermissions("/", "kim", "", "orders", ".*", 6))
    harness.value(SetPermissions("shop", "kim", ".*", ".*", ".*", 6))
    assert users.permissions("kim", "/") == Permissions("", "orders", ".*")
    assert list(users.permissions_of("kim")) == ["/", "shop"]
    assert harness.changes(ClearPermissions("/", "kim", 7))
    assert not harness.changes(ClearPermissions("/", "kim", 7))
    harness.refused(SetPermissions("nowhere", "kim", "", "", "", 7), errors.NotFound)
    harness.refused(SetPermissions("/", "kim", "x" * (PATTERN_CHARACTERS_MAX + 1), "", "", 7), errors.BadRequest)
    harness.restored()


def test_deleting_a_user_deletes_its_permissions(harness):
    harness.value(user())
    harness.value(SetPermissions("/", "kim", "", "", "", 6))
    harness.value(DeleteUser("kim", 7))
    harness.value(user())
    assert harness.catalogue.definitions.users.permissions("kim", "/") is None


def test_user_and_permission_counts_are_limited(harness, monkeypatch):
    monkeypatch.setattr("cluster.auth.users.USERS_MAX", 2)
    monkeypatch.setattr("cluster.auth.users.PERMISSIONS_MAX", 1)
    harness.value(user("a"))
    harness.value(user("b"))
    harness.refused(user("c"), errors.LimitReached)
    harness.value(user("a", ""))
    harness.value(SetPermissions("/", "a", "", "", "", 6))
    harness.refused(SetPermissions("/", "b", "", "", "", 6), errors.LimitReached)
    harness.value(SetPermissions("/", "a", ".*", "", "", 6))


def test_permission_pattern_is_validated_before_proposal():
    assert expression_of(rules_of("^(orders|audit)$")) == "^(orders|audit)$"
    with pytest.raises(errors.BadRequest, match="not a valid regular expression"):
        expression_of(rules_of("("))


def test_no_hash_is_shown(harness):
    command = user()
    result = harness.do(command)
    seen = [repr(command), str(command), repr(result), repr(harness.catalogue.definitions.users.all())]
    seen.append(str(harness.refused(user("kim", SECRET + "!"), errors.BadRequest)))
    for payload in (
        cbor2.dumps([1, 19, "kim", SECRET, "no", [], 5]),
        cbor2.dumps([2, 19, "kim", SECRET, False, [], 5]),
        cbor2.dumps([1, 99, "kim", SECRET]),
        encode_command(command)[:-1],
    ):
        with pytest.raises(CommandUnknown) as caught:
            decode_command(payload)
        seen.append(str(caught.value))
    for text in seen:
        assert SECRET[:20] not in text
        assert SECRET[-20:] not in text
