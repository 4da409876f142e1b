"""The replicated authentication state."""

import pytest

from cluster.auth.users import EVERYONE, Permissions
from cluster.catalogue.backup import encoded_entries, restore_commands
from cluster.catalogue.machine import Catalogue
from cluster.model.account_commands import (
    ChangeAcls,
    ChangePassword,
    ChangeRights,
    CreateAccount,
    EnableAuthentication,
    PutAccount,
    SetCredential,
    SetDefaultNamespace,
    UpgradePassword,
)
from cluster.model.definition_commands import DeclareExchange, PutUser
from plait.wire.backup.entries import decode_entry
from plait.wire.errors import Unavailable
from plait.wire.passwords import hash_password, import_hash
from tests.unit.cluster.auth.accounts_helpers import HASH, apply, cluster

ENABLE = EnableAuthentication(HASH, b"key", False, 0)
IMPORTED = import_hash("", "A" * 48)


@pytest.mark.parametrize(("features", "enabled"), [(5, False), (6, True)])
def test_authentication_needs_level_6_and_survives_a_snapshot(features, enabled):
    catalogue, restored = cluster(features), Catalogue()
    assert apply(catalogue, ENABLE).changed == enabled
    restored.restore(catalogue.snapshot())
    assert restored.accounts.enabled == enabled
    assert restored.accounts.password_hash("admin") == (HASH if enabled else "")


def test_repeated_create_succeeds_and_shows_no_hash():
    catalogue, create = cluster(6), CreateAccount("kim", HASH, False, 0)
    assert apply(catalogue, create).changed
    again = apply(catalogue, create)
    assert (again.changed, again.error) == (False, None)
    assert HASH not in repr([again, ENABLE])


@pytest.mark.parametrize(
    "command",
    [
        PutAccount("kim", IMPORTED, False, [], 0),
        PutUser("kim", IMPORTED, False, [], 0),
        DeclareExchange("/", "x", "x-consistent-hash", True, False, False, {}, 0),
    ],
)
def test_what_older_nodes_would_refuse_needs_level_7(command):
    assert isinstance(apply(cluster(6), command).error, Unavailable)
    assert apply(cluster(7), command).changed


def test_an_upgrade_does_not_overwrite_a_newer_password():
    catalogue = cluster(7)
    apply(catalogue, PutAccount("kim", IMPORTED, False, [], 0))
    apply(catalogue, ChangePassword("kim", HASH, 0))
    late = apply(catalogue, UpgradePassword("kim", IMPORTED, hash_password("old", b"salt", 1_000), 0))
    assert (late.changed, late.error, catalogue.accounts.password_hash("kim")) == (False, None, HASH)


def test_setting_the_admin_password_at_startup_keeps_its_tags():
    catalogue = cluster(7)
    apply(catalogue, PutAccount("admin", IMPORTED, False, ["monitoring"], 0))
    apply(catalogue, ENABLE)
    assert catalogue.definitions.users.get("admin").tags == ("administrator", "monitoring")


def test_rights_namespace_and_credential_survive_snapshot_and_backup():
    catalogue, copy, restored = cluster(7), Catalogue(), cluster(8)
    for command in (
        SetCredential("kim", "SCRAM-SHA-512", HASH.replace("256", "512", 1), 0),
        SetDefaultNamespace("kim", "shop", 0),
        ChangeRights("/", "kim", False, {"view": "a*", "group": "g", "acls": "topic read b"}, 0),
    ):
        assert isinstance(apply(cluster(6), command).error, Unavailable)
        assert apply(catalogue, command).changed
    copy.restore(catalogue.snapshot())
    for entry in map(decode_entry, encoded_entries(catalogue)):
        for command in restore_commands(entry, restored, 0, []):
            assert apply(restored, command).error is None
    for each in (copy, restored):
        users = each.definitions.users
        assert users.all() == catalogue.definitions.users.all()
        assert users.permissions("kim", "/") == Permissions("", "", "", "a*", "g", "", "topic read b")


def test_acls_need_level_8_and_survive_snapshot_and_backup():
    catalogue, copy, restored = cluster(8), Catalogue(), cluster(8)
    for user, acl in ((EVERYONE, "topic read a"), ("CN=svc,O=y", "deny topic read a")):
        command = ChangeAcls("/", user, False, acl, 0)
        assert isinstance(apply(cluster(7), command).error, Unavailable)
        assert [apply(catalogue, command).changed for _ in range(2)] == [True, False]
    assert apply(catalogue, ChangeAcls("/", "refused", False, "topic read " + "x" * 20_000, 0)).error
    assert [(each.name, each.password) for each in catalogue.definitions.users.all()] == [("CN=svc,O=y", "")]
    copy.restore(catalogue.snapshot())
    for entry in [*map(decode_entry, encoded_entries(catalogue))] * 2:
        for command in restore_commands(entry, restored, 0, []):
            assert apply(restored, command).error is None
    for each in (copy, restored):
        assert each.definitions.users.to_snapshot() == catalogue.definitions.users.to_snapshot()
