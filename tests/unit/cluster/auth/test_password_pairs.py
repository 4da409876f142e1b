"""How a user's hashes for SCRAM-SHA-256 and SCRAM-SHA-512 change together."""

import pytest

from cluster.catalogue.backup import encoded_entries, restore_commands
from cluster.catalogue.machine import Catalogue
from cluster.model.account_commands import ChangePassword, CreateAccount, RotatePassword, SetCredential
from plait.wire.backup.entries import decode_entry
from plait.wire.errors import BadRequest, InUse, Unavailable
from plait.wire.passwords import MECHANISM, SHA_512, Salting, hash_pair, split_pair
from tests.unit.cluster.auth.accounts_helpers import apply, cluster

SALTINGS = Salting(b"first", 1_000), Salting(b"second", 1_000)
OLD = hash_pair("old", *SALTINGS)
NEW = hash_pair("new", *SALTINGS)
OLD_256, OLD_512 = split_pair(OLD)
NEW_256, NEW_512 = split_pair(NEW)
CREATE = CreateAccount("kim", OLD, False, 0)


def after(*commands):
    catalogue = cluster(9)
    for command in commands:
        assert apply(catalogue, command).error is None
    return catalogue


def credential(mechanism, password_hash):
    return SetCredential("kim", mechanism, password_hash, 0)


def rotation(pair):
    return RotatePassword("kim", pair, 60_000, 0)


@pytest.mark.parametrize(
    ("commands", "sha256", "sha512"),
    [
        ([CREATE], [OLD_256], [OLD_512]),
        ([CREATE, rotation(NEW)], [NEW_256, OLD_256], [NEW_512, OLD_512]),
        ([CREATE, rotation(NEW), credential(SHA_512, "")], [NEW_256, OLD_256], []),
        # An older client sends one hash.
        ([CREATE, ChangePassword("kim", NEW_256, 0)], [NEW_256], []),
        ([CREATE, rotation(NEW_256), rotation(NEW)], [NEW_256, OLD_256], [NEW_512, OLD_512]),
        # Kafka's API ends a password for both mechanisms, but keeps the credentials that it has set apart.
        ([CREATE, credential(MECHANISM, NEW_256)], [NEW_256], []),
        ([CREATE, credential(MECHANISM, "")], [], []),
        ([CREATE, credential(SHA_512, NEW_512), credential(MECHANISM, NEW_256)], [NEW_256], [NEW_512]),
        ([CREATE, credential(SHA_512, NEW_512), rotation(NEW)], [NEW_256, OLD_256], [NEW_512]),
    ],
)
def test_valid_hashes_after_changes(commands, sha256, sha512):
    catalogue = after(*commands)
    assert catalogue.accounts.valid_hashes("kim", 0) == sha256
    assert catalogue.accounts.valid_hashes("kim", 0, SHA_512) == sha512
    repeated = apply(catalogue, commands[-1])
    assert (repeated.changed, repeated.error) == (False, None)


def test_gaining_the_second_hash_ends_no_login():
    catalogue = after(CREATE, credential(SHA_512, ""))
    epochs = dict(catalogue.accounts.epochs)
    assert not catalogue.accounts.has_password("kim", OLD)
    assert apply(catalogue, ChangePassword("kim", OLD, 0)).changed
    assert catalogue.accounts.has_password("kim", OLD)
    assert catalogue.accounts.epochs == epochs


def test_bad_second_hash_changes_nothing():
    catalogue = after(CREATE)
    other_salt = hash_pair("new", SALTINGS[0], Salting(b"other", 1_000))
    assert isinstance(apply(catalogue, rotation(other_salt)).error, InUse)
    assert isinstance(apply(catalogue, ChangePassword("kim", f"{NEW_256} text", 0)).error, BadRequest)
    assert catalogue.accounts.has_password("kim", OLD)


def test_pair_needs_level_9_and_survives_snapshot_and_backup():
    assert isinstance(apply(cluster(8), CREATE).error, Unavailable)
    catalogue = after(CREATE)
    copy = Catalogue()
    copy.restore(catalogue.snapshot())
    entries = map(decode_entry, encoded_entries(catalogue))
    restored = after(*(command for entry in entries for command in restore_commands(entry, cluster(9), 0, [])))
    assert copy.definitions.users.all() == restored.definitions.users.all() == catalogue.definitions.users.all()
