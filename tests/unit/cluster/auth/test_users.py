"""Users and permissions: what is kept of them, and that a password's hash is seen nowhere."""

from __future__ import annotations

import cbor2
import pytest

from cluster.auth.passwords import hash_password
from cluster.auth.users import PATTERN_CHARACTERS_MAX, TAGS_MAX, Permissions, User, check_pattern
from cluster.model.commands import CommandUnknown, decode_command, encode_command
from cluster.model.definition_commands import (
    ClearPermissions,
    CreateVirtualHost,
    DeleteUser,
    PutUser,
    SetPermissions,
)
from plait.wire import errors
from tests.unit.cluster.logged_catalogue import House, modern

SECRET = hash_password("open sesame", b"salt", 1_000)


def user(name: str = "kim", password: str = SECRET, *tags: str, keep: bool = False) -> PutUser:
    return PutUser(name, password, keep, list(tags), 5)


@pytest.fixture
def house() -> House:
    return modern()


def test_a_user_has_a_password_and_tags(house):
    assert house.changes(user("kim", SECRET, "monitoring", "administrator", "monitoring"))
    kept = house.catalogue.definitions.users.get("kim")
    assert kept == User("kim", SECRET, ("administrator", "monitoring"))
    assert not house.changes(user("kim", SECRET, "administrator", "monitoring"))
    assert house.restored().definitions.users.all() == [kept]


def test_a_password_may_be_kept_changed_and_taken_away(house):
    house.value(user())
    assert house.changes(user("kim", "", "management", keep=True))
    assert house.catalogue.definitions.users.get("kim") == User("kim", SECRET, ("management",))
    house.value(user("kim", hash_password("another", b"salt", 1_000)))
    house.value(user("kim", ""))
    assert house.catalogue.definitions.users.get("kim") == User("kim", "")
    house.value(user("new", "", keep=True))
    assert house.catalogue.definitions.users.get("new") == User("new", "")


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
def test_what_cannot_be_is_refused_and_changes_nothing(house, command, error):
    house.refused(command, error)


def test_permissions_are_kept_by_user_and_virtual_host(house):
    house.value(user())
    house.value(CreateVirtualHost("shop", "shop", 5))
    users = house.catalogue.definitions.users
    assert users.permissions("kim", "/") is None
    assert house.changes(SetPermissions("/", "kim", "", "orders", ".*", 6))
    assert not house.changes(SetPermissions("/", "kim", "", "orders", ".*", 6))
    house.value(SetPermissions("shop", "kim", ".*", ".*", ".*", 6))
    assert users.permissions("kim", "/") == Permissions("", "orders", ".*")
    assert list(users.permissions_of("kim")) == ["/", "shop"]
    assert house.changes(ClearPermissions("/", "kim", 7))
    assert not house.changes(ClearPermissions("/", "kim", 7))
    house.refused(SetPermissions("nowhere", "kim", "", "", "", 7), errors.NotFound)
    house.refused(SetPermissions("/", "kim", "x" * (PATTERN_CHARACTERS_MAX + 1), "", "", 7), errors.BadRequest)
    house.restored()


def test_a_user_that_is_deleted_takes_its_permissions_along(house):
    house.value(user())
    house.value(SetPermissions("/", "kim", "", "", "", 6))
    house.value(DeleteUser("kim", 7))
    house.value(user())
    assert house.catalogue.definitions.users.permissions("kim", "/") is None


def test_there_are_at_most_so_many(house, monkeypatch):
    monkeypatch.setattr("cluster.auth.users.USERS_MAX", 2)
    monkeypatch.setattr("cluster.auth.users.PERMISSIONS_MAX", 1)
    house.value(user("a"))
    house.value(user("b"))
    house.refused(user("c"), errors.LimitReached)
    house.value(user("a", ""))
    house.value(SetPermissions("/", "a", "", "", "", 6))
    house.refused(SetPermissions("/", "b", "", "", "", 6), errors.LimitReached)
    house.value(SetPermissions("/", "a", ".*", "", "", 6))


def test_a_pattern_is_looked_at_before_it_is_sent():
    assert check_pattern("^(orders|audit)$") == "^(orders|audit)$"
    with pytest.raises(errors.BadRequest, match="not a valid regular expression"):
        check_pattern("(")


def test_no_hash_is_shown(house):
    command = user()
    result = house.do(command)
    seen = [repr(command), str(command), repr(result), repr(house.catalogue.definitions.users.all())]
    seen.append(str(house.refused(user("kim", SECRET + "!"), errors.BadRequest)))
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
